"""Compares ucrpc with pyzmq and grpcio: `python compare.py [ROUNDS [KIND...]]`, with a release build.

The kind `method` has a typed service, against pyzmq with pickle. `plain` and `async` have raw handlers.

A client and a server process run for each library and transport, and all take turns in each round. The table has
medians, and the CPU time of both processes for one call. malloc keeps freed memory, as pyzmq needs for large arrays.

Clients run on one core and servers on another, because the scheduler's choice changes the results severalfold. Under
`taskset --cpu-list 0`, both share a core.
"""

import asyncio
import concurrent.futures
import json
import os
import pickle
import statistics
import sys
import tempfile
import time

import numpy as np
from turns import Processes, cpu_time, free_address, take_turns

SMALL = bytes(64)
IN_FLIGHT = 64
SECONDS = 0.3
SIZES = {"1 MiB": 1 << 20, "64 MiB": 64 << 20}
VALUES = {"64 characters": "x" * 64, "768 floats": np.ones(768, np.float32), "8,192 integers": list(range(8192))}
CASES = {"method": [*VALUES, "1 MiB"], "plain": ["blocking", *SIZES], "async": ["asyncio", "64 in flight"]}
GRPC_OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]


def stored():
    """A request with one of these keys gets its array, and every other request comes back."""
    return {name.encode(): np.ones(size, np.uint8) for name, size in SIZES.items()}


class Methods:
    def __init__(self):
        self._array = np.ones(SIZES["1 MiB"], np.uint8)

    def text(self, value: str) -> str:
        return value

    def array(self, value: np.ndarray) -> np.ndarray:
        return value

    def numbers(self, value: list[int]) -> list[int]:
        return value

    def get(self) -> np.ndarray:
        return self._array


def call_methods(channel):
    remote = channel.proxy(Methods, "bench.Bench")
    echoes = {str: remote.text, np.ndarray: remote.array, list: remote.numbers}
    into = {}
    bound = channel.bind(remote.get, into=into)

    def get(key, target):
        into["result"] = target
        bound()

    return lambda value: echoes[type(value)](value), get


def serve_ucrpc(kind, address):
    import ucrpc

    if kind == "method":
        return ucrpc.serve(address, ucrpc.Service.of(Methods(), "bench.Bench"))

    service = ucrpc.Service("bench.Bench")
    arrays = {key: ucrpc.freeze({"x": array}) for key, array in stored().items()}

    def plain(message, cx):
        if message in arrays:
            cx.send(arrays[message])
        return message

    async def awaited(message, cx):
        return message

    handler = plain if kind == "plain" else awaited
    handler.__name__ = "Call"
    service.raw(handler)
    ucrpc.serve(address, service)


def call_ucrpc(kind, address):
    import ucrpc

    channel = (ucrpc.AsyncChannel if kind == "async" else ucrpc.Channel)(address, wait_for_ready=True, timeout=60)
    if kind == "method":
        return call_methods(channel)
    return (
        lambda: channel.call("bench.Bench/Call", SMALL),
        lambda key, target: channel.call("bench.Bench/Call", key, into={"x": target}),
    )


def serve_pyzmq(kind, address):
    import zmq.asyncio

    async def serve():
        socket = zmq.asyncio.Context().socket(zmq.ROUTER)
        socket.bind(address)
        while True:
            await socket.send_multipart(await socket.recv_multipart())

    if kind == "async":
        asyncio.run(serve())
    arrays = stored()
    socket = zmq.Context().socket(zmq.REP)
    socket.bind(address)
    while True:
        message = socket.recv()
        if kind == "method" and message != b"1 MiB":
            socket.send_pyobj(pickle.loads(message))
        else:
            socket.send(arrays.get(message, message), copy=message not in arrays)


def call_pyzmq(kind, address):
    import zmq.asyncio

    socket = zmq.Context().socket(zmq.REQ) if kind != "async" else zmq.asyncio.Context().socket(zmq.DEALER)
    socket.connect(address)

    def call():
        socket.send(SMALL)
        socket.recv()

    async def call_async():
        await socket.send(SMALL)
        await socket.recv()

    def get(key, target):
        socket.send(key)
        socket.recv_into(target)

    def echo(value):
        socket.send_pyobj(value)
        socket.recv_pyobj()

    return {"method": echo, "plain": call, "async": call_async}[kind], get


def serve_grpcio(kind, address):
    import grpc

    def start(server, handler):
        methods = {"Call": grpc.unary_unary_rpc_method_handler(handler)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("bench.Bench", methods)])
        server.add_insecure_port(address.removeprefix("tcp://"))
        return server.start()

    async def echo(message, context):
        return message

    async def serve():
        server = grpc.aio.server()
        await start(server, echo)
        await server.wait_for_termination()

    if kind == "async":
        asyncio.run(serve())
    arrays = {key: array.tobytes() for key, array in stored().items()}
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(1), options=GRPC_OPTIONS)
    start(server, lambda message, context: arrays.get(message, message))
    server.wait_for_termination()


def call_grpcio(kind, address):
    import grpc

    channel = (grpc if kind == "plain" else grpc.aio).insecure_channel(address.removeprefix("tcp://"), GRPC_OPTIONS)
    method = channel.unary_unary("/bench.Bench/Call")
    return (
        lambda: method(SMALL, wait_for_ready=True),
        lambda key, target: np.copyto(target, np.frombuffer(method(key, wait_for_ready=True), np.uint8)),
    )


async def measure(case, call, get, target):
    """Returns how many calls have ended within `SECONDS` or a little more."""
    end = time.perf_counter() + SECONDS

    async def caller():
        calls = 0
        while time.perf_counter() < end:
            if case in SIZES:
                get(case.encode(), target)
            elif case in VALUES:
                call(VALUES[case])
            elif case == "blocking":
                call()
            else:
                await call()
            calls += 1
        return calls

    return sum(await asyncio.gather(*(caller() for _ in range(IN_FLIGHT if case == "64 in flight" else 1))))


async def client(library, kind, address, server):
    call, get = globals()[f"call_{library}"](kind, address)
    targets = {name: np.zeros(size, np.uint8) for name, size in SIZES.items()}
    for case in map(str.strip, sys.stdin):
        start = time.perf_counter()
        cpu = time.process_time() + cpu_time(int(server))
        calls = await measure(case, call, get, targets.get(case))
        cpu = time.process_time() + cpu_time(int(server)) - cpu
        seconds = time.perf_counter() - start
        assert case not in SIZES or targets[case][-1] == 1
        print(json.dumps([seconds / calls, cpu / calls]), flush=True)


def addresses(folder, kind):
    return {
        ("ucrpc", "local"): f"shm://{folder}/ucrpc-{kind}",
        ("pyzmq", "local"): f"ipc://{folder}/pyzmq-{kind}",
        ("ucrpc", "TCP"): free_address(),
        ("pyzmq", "TCP"): free_address(),
        **({} if kind == "method" else {("grpcio", "TCP"): free_address()}),
    }


def run_rounds(kind, rounds, folder):
    """Returns the seconds and the CPU seconds of a call in each round, by case, library and transport."""
    cores = sorted(os.sched_getaffinity(0))[:2]
    with Processes(__file__) as processes:
        clients = {}
        for (library, transport), address in addresses(folder, kind).items():
            server = processes.spawn(cores[0], "serve", library, kind, address)
            clients[library, transport] = processes.spawn(cores[-1], "call", library, kind, address, str(server.pid))
        return take_turns(clients, CASES[kind], rounds)


def main(rounds, kinds):
    print("| case | library | transport | time of a call, us | CPU time, us | speed, pyzmq = 1 |")
    print("|---|---|---|--:|--:|--:|")
    with tempfile.TemporaryDirectory() as folder:
        for kind in kinds:
            results = run_rounds(kind, rounds, folder)
            medians = {
                key: [1e6 * statistics.median(it) for it in zip(*all, strict=True)] for key, all in results.items()
            }
            for (case, library, transport), (micros, cpu) in medians.items():
                speed = medians[case, "pyzmq", transport][0] / micros
                print(f"| {kind}: {case} | {library} | {transport} | {micros:.1f} | {cpu:.1f} | {speed:.2f} |")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", library, kind, address]:
            globals()[f"serve_{library}"](kind, address)
        case ["call", *arguments]:
            asyncio.run(client(*arguments))
        case arguments:
            main(int(arguments[0]) if arguments else 7, arguments[1:] or CASES)
