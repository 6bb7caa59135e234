"""An `AsyncServer` on uvloop, and on a loop that changes its thread. `python.sh uvloop` runs other files on uvloop."""

import asyncio
import os

import pytest
import servers
import uvloop
from support import PATIENCE, listen_address, run_script

import ucrpc


def test_the_run_has_the_loop_that_it_asks_for() -> None:
    """Otherwise a run on uvloop could pass without it."""
    expected = "uvloop" if "UCRPC_UVLOOP" in os.environ else "asyncio"
    with asyncio.Runner() as runner:
        assert type(runner.get_loop()).__module__.startswith(expected)
    in_child = run_script("import asyncio; print(type(asyncio.new_event_loop()).__module__)").stdout
    assert in_child.startswith(expected)


def test_a_server_on_uvloop_keeps_a_timer_of_less_than_a_millisecond() -> None:
    async def main() -> None:
        async with ucrpc.AsyncServer(listen_address("tcp"), servers.control) as server:
            # A call's deadline is that near only by chance. The second wait is compared with the timer of the first.
            server._sleep(0.0001)
            server._sleep(0.0002)
            channel = ucrpc.AsyncChannel(server.address, timeout=PATIENCE)
            assert isinstance(await channel.bind(servers.seen)(), list)

    uvloop.run(main())


MOVES = """
import asyncio, sys, threading, time, ucrpc
from support import PATIENCE, until

service = ucrpc.Service("demo.Model")

@service.method
async def one():
    return 1

@service.method
def plain():
    return 2

async def start(address):
    return ucrpc.AsyncServer(address, service)

def on_loop(coroutine):
    return asyncio.run_coroutine_threadsafe(coroutine, loop).result(PATIENCE)

errors = []
loop = asyncio.new_event_loop()
loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
server = loop.run_until_complete(start(sys.argv[1]))
first = sys.argv[2]
if first != "call":
    ended = asyncio.run_coroutine_threadsafe(getattr(server, first)(), loop)
thread = threading.Thread(target=loop.run_forever, daemon=True)
thread.start()

if first == "close":
    ended.result(PATIENCE)
elif first == "wait":
    assert "another thread" in str(ended.exception(PATIENCE))
try:
    sys.exit(ucrpc.Channel(server.address, timeout=PATIENCE).bind(one)())
except ucrpc.Unavailable:
    pass
on_loop(server.close())

# The error's advice works, and the address is free.
again = on_loop(start(server.address))
assert ucrpc.Channel(again.address, timeout=PATIENCE).bind(one)() == 1
on_loop(again.close())
until(lambda: not any(it.name == "ucrpc-handler" for it in threading.enumerate()))

[error] = errors
assert isinstance(error, RuntimeError) and "run_coroutine_threadsafe" in str(error)
"""


@pytest.mark.parametrize(("transport", "first"), [("auto", "call"), ("shm", "call"), ("tcp", "close"), ("tcp", "wait")])
def test_an_async_server_whose_loop_moves_to_another_thread_stops_with_one_error(transport: str, first: str) -> None:
    assert run_script(MOVES, listen_address(transport), first).stderr == ""
