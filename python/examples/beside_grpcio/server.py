"""Serves model.proto with grpcio, and its method with tensors also with ucrpc. It prints its addresses."""

import argparse
import concurrent.futures
import contextlib
from typing import Any

import grpc
from messages import GRPC_OPTIONS, Batch, from_message, protos, services, to_message

import ucrpc

WORKERS = 4


def predict(batch: Batch) -> Batch:
    """Stands for the model. It reads only the last column, so that measure.py times the transports."""
    return batch[:, -1] * 2


class Model:
    """The servicer keeps Predict, for the clients that have not moved."""

    def Describe(self, request: Any, context: Any) -> Any:
        return protos.Description(name="doubler")

    def Predict(self, request: Any, context: Any) -> Any:
        return to_message(predict(from_message(request)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("grpc", help="such as 127.0.0.1:50051")
    parser.add_argument("ucrpc", nargs="?", help="such as auto://127.0.0.1:50052; without it, only grpcio serves")
    arguments = parser.parse_args()

    with contextlib.ExitStack() as stack, contextlib.suppress(KeyboardInterrupt):
        server = grpc.server(concurrent.futures.ThreadPoolExecutor(WORKERS), options=GRPC_OPTIONS)
        services.add_ModelServicer_to_server(Model(), server)
        port = server.add_insecure_port(arguments.grpc)
        server.start()
        stack.callback(lambda: server.stop(grace=20).wait())
        addresses = [f"{arguments.grpc.rpartition(':')[0]}:{port}"]

        # This is all that ucrpc adds to the server.
        if arguments.ucrpc:
            tensors = ucrpc.Service("demo.Tensors")
            tensors.method(predict)
            addresses.append(stack.enter_context(ucrpc.Server(arguments.ucrpc, tensors, workers=WORKERS)).address)

        print(*addresses, flush=True)
        server.wait_for_termination()


if __name__ == "__main__":
    main()
