"""Written against release 768573b6. Never edit it. With `calls.py`, it uses the whole API. Run it in an empty folder."""

import asyncio
import os
import pickle
import signal
import subprocess
import sys
import threading
from pathlib import Path

import calls
import services
from depot_rpc import DepotClient, Item
from google.protobuf import descriptor_pool

import ucrpc


def use_all_options():
    new = "openssl req -x509 -newkey ed25519 -nodes -subj /CN={0} -out {0}.crt -keyout {0}.key"
    signed = " -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:ada"
    for command in (new.format("ca"), new.format("ada") + signed):
        subprocess.run(command.split(), check=True, capture_output=True)
    tls = ucrpc.Tls(
        certificate="ada.crt", key=Path("ada.key"), trust="ca.crt", expect="ada", also_plain=False, trust_rdma=False
    )

    serving = ucrpc.ServerOptions(workers=2, tls=tls, max_message=1 << 20, max_concurrency=8)
    server = ucrpc.Server("tcp://127.0.0.1:0", services.Depot(), **serving)
    calling = ucrpc.ChannelOptions(
        timeout=60, tls=tls, credentials=b"c", attempts=2, retry="retryable", hedge=30, wait_for_ready=True
    )
    for balance in ("p2c", "rr", "random", "c_murmurhash", "c_md5", "c_ketama"):
        depot = DepotClient(target=[server.address], balance=balance, max_message=1 << 20, **calling)
        metadata = depot.echo(Item(), key=b"k").metadata
        assert metadata["name"] == "ada" and metadata["from"].startswith("127.0.0.1:")
        depot.close()
    server.close(grace=1)
    server.wait()


async def serve_on_loop():
    async with ucrpc.AsyncServer("mem://depot", services.Depot(), services.functions) as server:
        assert server.addresses == [server.address]
        assert await asyncio.to_thread(calls.call, server.address) == "mem"
        await server.close(grace=1)
        await server.wait()


def serve_until_sigterm():
    def call():
        channel = ucrpc.Channel(address="mem://served", timeout=60, wait_for_ready=True)
        answers.append(channel.bind(services.identity)(1))
        channel.close()
        os.kill(os.getpid(), signal.SIGTERM)

    answers = []
    threading.Thread(target=call).start()
    try:
        ucrpc.serve("mem://served", services.functions, workers=1)
    except KeyboardInterrupt:
        # The signal has arrived before the server's constructor has returned.
        pass
    assert answers == [1]


def use_values():
    assert isinstance(services.identity, ucrpc.Method) and services.identity((1,)) == (1,)
    assert ucrpc.Reply(message=1).arrays == {}
    assert isinstance(calls.error_of(ucrpc.context), LookupError)
    assert issubclass(ucrpc.Unavailable, ConnectionError) and issubclass(ucrpc.DeadlineExceeded, TimeoutError)
    error, item = pickle.loads(pickle.dumps([ucrpc.RpcError(message="a", code=7, metadata={}), Item(number=1)]))
    assert (error.code, item.number) == (7, 1)
    assert descriptor_pool.Default().FindMessageTypeByName("depot.Item") is Item.DESCRIPTOR


def generate():
    here = Path(__file__).parent
    arguments = [here / "depot.proto", "-I", here, "--include", ".", "-o", "unused.py", "--output", "again.py"]
    subprocess.run([sys.executable, "-m", "ucrpc.gen", *arguments], check=True)
    sys.path.append(os.getcwd())
    import again

    assert again.Item is Item


use_all_options()
asyncio.run(serve_on_loop())
serve_until_sigterm()
use_values()
generate()
