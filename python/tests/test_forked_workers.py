"""Which children of a fork get RDMA. The cases that need a card are skipped without one: use `cargo xtask card`."""

import os
import textwrap
from collections.abc import Iterator

import pytest
from support import PATIENCE, listen_address, run_script, start_server

import ucrpc

PRELUDE = """
    import logging, os, sys, time, ucrpc
    from probe_rpc import Note, ProbeClient
    address = sys.argv[1]
    warnings = []
    class Collect(logging.Handler):
        def emit(self, record):
            warnings.append(record.getMessage())
    logging.getLogger("ucrpc").addHandler(Collect(logging.WARNING))
    def in_child(work):
        if (pid := os.fork()) == 0:
            try:
                print(work(), flush=True)
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
    def transport_of(client):
        client.channel.connect()
        return client.echo(Note()).transport
"""

# A client that no process with ucrpc has forked.
FRESH_CLIENT = """
    import sys, ucrpc
    from probe_rpc import Note, ProbeClient
    try:
        print(ProbeClient(sys.argv[1], timeout=60).echo(Note()).transport)
    except ucrpc.RpcError as error:
        print(error)
"""


def output_of(source: str, address: str) -> list[str]:
    return run_script(textwrap.dedent(PRELUDE) + textwrap.dedent(source), address).stdout.splitlines()


@pytest.fixture(scope="module")
def over_rdma() -> Iterator[str]:
    with start_server("rust", listen_address("auto")) as server:
        if output_of("print(transport_of(ProbeClient(address, timeout=60)))", server.address) != ["ucx"]:
            pytest.skip("auto:// does not take RDMA here")
        yield server.address


@pytest.mark.linux
@pytest.mark.parametrize("options", ["", "max_message=4 << 30"])
def test_children_of_a_parent_with_an_unused_channel_get_rdma(over_rdma: str, options: str) -> None:
    source = f"""
        client = ProbeClient(address, timeout=60, {options})
        for _ in range(2):
            in_child(lambda: transport_of(client))
        print(transport_of(client))
    """
    assert output_of(source, over_rdma) == ["ucx"] * 3


@pytest.mark.linux
def test_a_child_that_loses_rdma_warns_of_the_fork(over_rdma: str) -> None:
    source = """
        def work():
            transport = transport_of(client)
            while not (found := [it for it in warnings if "fork" in it]) and time.monotonic() < end:
                time.sleep(0.01)
            return transport, found
        client, end = ProbeClient(address, timeout=60), time.monotonic() + 60
        transport_of(client)
        in_child(work)
    """
    [line] = output_of(source, over_rdma)
    assert line.startswith("('tcp', [") and "spawn" in line


@pytest.mark.skipif("UCRPC_PORTABLE" in os.environ, reason="it needs UCX")
def test_ucx_works_in_children_until_the_parent_has_called() -> None:
    source = """
        def work():
            try:
                return transport_of(client)
            except ucrpc.RpcError as error:
                return error
        client = ProbeClient(address, timeout=60)
        in_child(work)
        transport_of(client)
        in_child(work)
    """
    with start_server("rust", listen_address("ucx")) as server:
        before, after = output_of(source, server.address)
    assert before == "ucx"
    assert "forked" in after and "spawn" in after


@pytest.mark.skipif("UCRPC_PORTABLE" in os.environ, reason="it needs UCX")
@pytest.mark.parametrize("parent", ["workers=0", "workers=1"])
def test_no_child_uses_ucx_after_its_parent_has_served(parent: str) -> None:
    source = f"""
        import servers, support
        def call(address):
            try:
                return transport_of(ProbeClient(address, timeout=60))
            except ucrpc.RpcError as error:
                return error
        def serve(workers):
            with ucrpc.Server(address, servers.Plain(), workers=workers) as server:
                return support.run_script({FRESH_CLIENT!r}, server.address).stdout.strip()
        with ucrpc.Server(address, servers.Plain(), {parent}) as server:
            print(support.run_script({FRESH_CLIENT!r}, server.address).stdout.strip(), flush=True)
            in_child(lambda: call(server.address))
            in_child(lambda: serve(0))
            in_child(lambda: serve(1))
    """
    of_parent, *of_children = output_of(source, listen_address("ucx"))
    assert of_parent == "ucx"
    assert ["forked" in it for it in of_children] == [True] * 3, of_children


@pytest.mark.linux
def test_an_unused_channel_has_no_threads_and_no_descriptors() -> None:
    source = """
        def count():
            return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))
        import support
        before = count()
        channels = [ucrpc.Channel(it) for it in (address, [address, "tcp://127.0.0.1:2"], "dns://localhost:1")]
        # Checking the name of a cluster starts a thread for a moment.
        support.until(lambda: count() == before)
    """
    output_of(source, "tcp://127.0.0.1:1")


def test_a_wrong_address_still_fails_the_constructor() -> None:
    with pytest.raises(ValueError, match="address"):
        ucrpc.Channel("tcp://no port", timeout=PATIENCE)
