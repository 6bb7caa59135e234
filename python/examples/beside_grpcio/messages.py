"""What the grpcio server and its clients share."""

from typing import Any

import grpc
import numpy as np
from numpy.typing import NDArray

# grpcio-tools compiles the file at import. A project would import the modules that protoc has written.
protos, services = grpc.protos_and_services("model.proto")

# By default, grpcio receives at most 4 MiB.
GRPC_OPTIONS = [("grpc.max_receive_message_length", 1 << 30)]

Batch = NDArray[np.float32]


def to_message(array: Batch) -> Any:
    return protos.Tensor(shape=array.shape, data=array.astype("<f4", copy=False).tobytes())


def from_message(tensor: Any) -> Batch:
    """The array is a read-only view of the message's bytes."""
    return np.frombuffer(tensor.data, "<f4").reshape(tensor.shape)
