"""Ranges of files as attachments, as targets, and as the items of streams."""

import asyncio
import contextlib
import glob
import gzip
import io
import os
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import file_service
import numpy as np
import pytest
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import HERE, PATIENCE, listen_address, start, start_script, until

import ucrpc
from ucrpc import File

# A stream cuts this into several blocks, of which the last is short.
DATA = np.random.default_rng(0).bytes((3 << 20) + 5)
# No window holds a file of this length, so its stream cannot end while nobody reads.
ENDLESS = 1 << 40


@pytest.fixture(scope="module", params=["plain", "async"])
def address(transport: str, request: pytest.FixtureRequest) -> Iterator[str]:
    probe = file_service.Plain() if request.param == "plain" else file_service.Async()
    with ucrpc.Server(listen_address(transport), probe, file_service.files) as server:
        yield server.address


@pytest.fixture
def client(address: str) -> Iterator[ProbeClient]:
    with ProbeClient(address, timeout=PATIENCE) as it:
        yield it


@pytest.fixture
def source(tmp_path: Path) -> Path:
    (tmp_path / "source").write_bytes(DATA)
    return tmp_path / "source"


@pytest.fixture
def sparse(tmp_path: Path) -> Path:
    (tmp_path / "sparse").touch()
    os.truncate(tmp_path / "sparse", ENDLESS)
    return tmp_path / "sparse"


@pytest.fixture
def target(tmp_path: Path) -> Path:
    return tmp_path / "target"


def have_all_data(folder: Path, count: int = 1) -> bool:
    """Returns true if `count` unfinished replacements have everything. On Linux they have no name, but a descriptor."""
    sizes = [it.stat().st_size for it in folder.glob(".ucrpc-*.part")]
    for descriptor in glob.glob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(descriptor).startswith(f"{folder}/#"):
                sizes.append(os.stat(descriptor).st_size)
    return sizes.count(len(DATA)) == count


def test_a_range_is_the_attachment_of_a_call(client: ProbeClient, source: Path) -> None:
    assert client.echo(Note(), attachment=File(source, 7, 100_000)).attachment == DATA[7:100_007]
    assert client.echo(Note(), attachment=File(source, len(DATA))).attachment.tobytes() == b""
    assert client.echo(Note(text=str(source))).attachment == DATA
    assert ucrpc.future(client.echo, Note(), attachment=File(source, 3)).result().attachment == DATA[3:]


def test_into_writes_only_its_range(client: ProbeClient, target: Path) -> None:
    target.write_bytes(b"0123456789")
    reply = client.echo(Note(), attachment=b"abc", into=File(target, 0))
    assert (reply.written, reply.attachment.tobytes(), target.read_bytes()) == (3, b"", b"abc3456789")

    with pytest.raises(ucrpc.OutOfRange, match="length of 2 bytes"):
        client.echo(Note(), attachment=b"xyz", into=File(target, 5, 2))
    assert client.echo(Note(), attachment=b"xy", into=File(target, 5, 3)).written == 2
    assert target.read_bytes() == b"abc34xy789"


def test_a_path_without_a_range_is_replaced_unless_the_call_fails(client: ProbeClient, target: Path) -> None:
    target.write_bytes(b"0123456789")
    with pytest.raises(ucrpc.Unimplemented):
        client.absent(Note(), into=File(target))
    assert target.read_bytes() == b"0123456789"

    client.echo(Note(), attachment=b"abc", into=File(target))
    assert target.read_bytes() == b"abc"
    assert client.echo(Note(), into=File(target)).written == target.stat().st_size == 0


def test_a_replacement_keeps_links_permissions_and_readers(client: ProbeClient, source: Path, target: Path) -> None:
    target.write_bytes(b"old")
    target.chmod(0o640)
    (link := target.with_name("link")).symlink_to(target)
    with target.open("rb") as reader:
        client.echo(Note(), attachment=b"newer", into=File(link))
        assert (reader.read(), target.read_bytes()) == (b"old", b"newer")
    assert (link.is_symlink(), target.stat().st_mode & 0o777) == (True, 0o640)

    stream = client.count(Note(text=str(source)))
    stream.write_to(File(target))
    with pytest.raises(RuntimeError, match="already"):
        stream.write_to(File(target))
    assert (target.read_bytes(), list(target.parent.glob(".*"))) == (DATA, [])


def test_an_upload_that_is_given_up_cannot_reach_its_retry(client: ProbeClient, source: Path, target: Path) -> None:
    put: Any = client.channel.bind(file_service.put)

    def first() -> Iterator[File]:
        yield File(source)
        until(lambda: have_all_data(target.parent))
        put(str(target), [File(source, 1, 5)])
        yield File(source)
        raise KeyError("the client gives up")

    with pytest.raises(KeyError, match="gives up"):
        put(str(target), first())
    until(lambda: not list(target.parent.glob(".*")))
    assert target.read_bytes() == DATA[1:6]


@pytest.mark.parametrize("items", [[b"abc"], ["a path"]])
def test_data_without_a_file_around_it_is_not_lost(client: ProbeClient, target: Path, items: list[Any]) -> None:
    target.write_bytes(b"old")
    put: Any = client.channel.bind(file_service.put)
    with pytest.raises(ucrpc.FailedPrecondition, match="writes only attachments"):
        put(str(target), items)
    assert (target.read_bytes(), list(target.parent.glob(".*"))) == (b"old", [])


def test_a_file_is_an_item_of_a_stream_in_both_directions(client: ProbeClient, source: Path, target: Path) -> None:
    texts = {"first": "before", "last": "after"}
    items = list(client.count(Note(text=str(source)), metadata=texts).with_attachments())
    assert [note.text for note, _ in items] == ["before", *[""] * (len(items) - 2), "after"]
    assert len(items) > 3 and b"".join(data for _, data in items) == DATA

    assert client.count(Note(text=str(source))).write_to(File(target, 2)) == len(DATA)
    assert target.read_bytes() == bytes(2) + DATA

    uploaded = client.sum([Note(text=str(target)), File(source, 0, 0), File(source, 9), File(source, 0, 9)])
    assert (uploaded.message.number, target.read_bytes()) == (len(DATA), DATA[9:] + DATA[:9])


def test_files_on_asyncio(address: str, source: Path, target: Path) -> None:
    async def main() -> None:
        async with AsyncProbeClient(address, timeout=PATIENCE) as client:
            assert (await client.echo(Note(), attachment=File(source), into=File(target))).written == len(DATA)
            assert await client.count(Note(text=str(source))).write_to(File(target, len(DATA))) == len(DATA)
            assert await asyncio.to_thread(target.read_bytes) == DATA * 2
            assert (await client.sum([Note(text=str(target)), File(source, 1)])).message.number == len(DATA) - 1
            assert await asyncio.to_thread(target.read_bytes) == DATA[1:]

            remote: Any = client.channel.bind(file_service.put)
            assert await remote(str(target), [File(source)]) == len(DATA)
            with pytest.raises(ucrpc.NotFound):
                await client.channel.open("test.Files/cat", b"/absent").write_to(File(target))

    asyncio.run(main())


def test_files_in_typed_and_raw_methods(client: ProbeClient, source: Path, target: Path) -> None:
    channel = client.channel
    stream = channel.bind(file_service.get)(str(source))
    assert (next(stream), stream.write_to(File(target)), target.read_bytes()) == ("header", len(DATA), DATA)

    put: Any = channel.bind(file_service.put)
    assert (put(str(target), [File(source, 1)]), target.read_bytes()) == (len(DATA) - 1, DATA[1:])
    assert channel.bind(file_service.block, into=File(target))(str(source), 2) == "attached"
    assert target.read_bytes() == DATA[2:]
    assert channel.open("test.Files/cat", bytes(source)).write_to(File(target)) == len(DATA)
    assert target.read_bytes() == DATA


def test_an_upload_and_a_stream_may_answer_with_a_file(client: ProbeClient, source: Path, target: Path) -> None:
    reply = client.channel.upload("test.Files/fetch", [bytes(source)], into=File(target))
    assert (reply.written, target.read_bytes()) == (len(DATA), DATA)

    stream = client.channel.open("test.Files/preface", bytes(source), attachment=File(source, 0, 3))
    assert (stream.attachment.tobytes(), list(stream)) == (DATA, [DATA[:3]])


def test_a_file_object_is_flushed_and_keeps_its_position(client: ProbeClient) -> None:
    with tempfile.NamedTemporaryFile() as file:
        whole = File(file)
        file.write(b"unflushed")
        assert client.echo(Note(), attachment=whole).attachment.tobytes() == b"unflushed"

        file.write(b" and more")
        client.echo(Note(), attachment=b"OR", into=File(file, 15))
        assert file.tell() == 18
        file.seek(0)
        assert file.read(2) == b"un"
        client.echo(Note(), attachment=b"FL", into=File(file, 2))
        assert file.read() == b"FLushed and mORe"


def test_closing_a_descriptor_redirects_nothing(client: ProbeClient, source: Path, target: Path) -> None:
    target.write_bytes(b"other")
    with open(source, "r+b") as file, open(target, "r+b") as other:
        by_number, by_object = File(file.fileno(), 0, 3), File(file, 0, 3)
        os.dup2(other.fileno(), file.fileno())
    client.echo(Note(), attachment=b"new", into=by_number)
    assert (client.echo(Note(), attachment=by_object).attachment.tobytes(), target.read_bytes()) == (b"new", b"other")


def test_what_is_no_binary_file_is_refused(source: Path) -> None:
    with open(source) as text, pytest.raises(TypeError, match="text mode"):
        File(text)  # type: ignore[arg-type]
    with gzip.open(source) as compressed, pytest.raises(TypeError, match="not GzipFile"):
        File(compressed)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="not BytesIO"):
        File(io.BytesIO())
    with open(source, "rb") as closed:
        pass
    with pytest.raises(ValueError, match="the file is closed"):
        File(closed)
    with pytest.raises(ValueError, match="offset of a File cannot be -1"):
        File(source, -1)


def test_a_file_in_the_wrong_mode_is_refused(client: ProbeClient, source: Path, target: Path) -> None:
    with open(source, "rb") as reading, open(source, "ab") as appending:
        with pytest.raises(ValueError, match="not open for writing"):
            client.echo(Note(), into=File(reading))
        with pytest.raises(ValueError, match="would ignore the offset"):
            client.echo(Note(), into=File(appending, 0))
        with pytest.raises(ValueError, match="not open for reading"):
            client.echo(Note(), attachment=File(appending))

    os.mkfifo(target)
    with pytest.raises(ValueError, match="only a regular file"):
        client.echo(Note(), attachment=File(target))


def test_a_missing_file_is_not_found_without_its_path(client: ProbeClient, target: Path) -> None:
    secret = str(target / "secret")
    for call in (
        lambda: client.echo(Note(text=secret)),
        lambda: list(client.count(Note(text=secret))),
        lambda: client.sum([Note(text=secret)]),
        lambda: client.channel.bind(file_service.size)(secret),
    ):
        with pytest.raises(ucrpc.NotFound, match=r"^no such file or directory$"):
            call()

    with pytest.raises(FileNotFoundError, match="secret"):
        client.sum([Note(text=str(target)), File(secret)])


def test_a_range_beyond_the_end_fails(client: ProbeClient, source: Path, target: Path) -> None:
    too_long = Note(text=str(source), number=len(DATA) + 1)
    for call in (
        lambda: client.echo(too_long),
        lambda: client.count(too_long).write_to(File(target)),
        lambda: client.echo(Note(), attachment=File(source, 1, len(DATA))),
        lambda: client.echo(Note(), attachment=File(source, len(DATA) + 1)),
        lambda: client.sum([Note(text=str(target)), File(source, 1, len(DATA))]),
        lambda: client.sum([Note(text=str(target)), ucrpc.Attached(Note(), File(source, 1, len(DATA)))]),
        lambda: client.count(Note(text=str(source))).write_to(File(target, length=len(DATA) - 1)),
    ):
        with pytest.raises(ucrpc.OutOfRange):
            call()


def test_a_file_that_shrinks_fails_its_stream(client: ProbeClient, sparse: Path, target: Path) -> None:
    stream = client.count(Note(text=str(sparse))).with_attachments()
    assert [bool(data) for _, data in (next(stream), next(stream))] == [False, True]
    os.truncate(sparse, 0)
    with pytest.raises(ucrpc.DataLoss, match="shrunk"):
        stream.write_to(File(target))


@pytest.mark.linux
def test_a_full_disk_fails_with_its_cause(client: ProbeClient, source: Path) -> None:
    stream = client.count(Note(text=str(source)))
    for call in (
        lambda: client.echo(Note(), attachment=b"abc", into=File("/dev/full")),
        lambda: client.sum([Note(text="/dev/full"), File(source)]),
        lambda: stream.write_to(File("/dev/full")),
        lambda: next(stream),
    ):
        with pytest.raises(ucrpc.ResourceExhausted, match="No space left"):
            call()


def test_closing_a_stream_fails_its_write(client: ProbeClient, source: Path, target: Path) -> None:
    stream = client.channel.bind(file_service.stall)(str(source))
    with ThreadPoolExecutor() as pool, stream:
        writing = pool.submit(stream.write_to, File(target))
        until(lambda: have_all_data(target.parent))
    with pytest.raises(ucrpc.Cancelled, match="closed before its end"):
        writing.result()
    until(lambda: f"{source} was cancelled" in file_service.events)


def test_a_cancelled_write_cancels_its_call_on_asyncio(address: str, source: Path, target: Path) -> None:
    async def main() -> None:
        async with ucrpc.AsyncChannel(address, timeout=PATIENCE) as channel:
            stream = channel.bind(file_service.stall)(str(source))
            writing = asyncio.create_task(stream.write_to(File(target)))
            await asyncio.to_thread(until, lambda: have_all_data(target.parent))
            writing.cancel()
            with pytest.raises(asyncio.CancelledError):
                await writing
            with pytest.raises(ucrpc.Cancelled):
                await stream.write_to(File(target))
            await asyncio.to_thread(until, lambda: f"{source} was cancelled" in file_service.events)

    asyncio.run(main())


def test_a_cancelled_upload_fails_the_handlers_write(client: ProbeClient, source: Path, target: Path) -> None:
    def blocks() -> Iterator[File]:
        yield File(source)
        until(lambda: have_all_data(target.parent))
        raise KeyError("the client gives up")

    put: Any = client.channel.bind(file_service.put)
    with pytest.raises(KeyError, match="gives up"):
        put(str(target), blocks())
    until(lambda: f"{target} has failed" in file_service.events)


def test_a_killed_server_fails_both_directions(transport: str, source: Path, tmp_path: Path) -> None:
    down, up, is_over = tmp_path / "down", tmp_path / "up", threading.Event()

    def blocks() -> Iterator[File]:
        yield File(source)
        is_over.wait(PATIENCE)

    with (
        ThreadPoolExecutor() as pool,
        start(sys.executable, HERE / "file_service.py", listen_address(transport)) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE) as channel,
    ):
        put: Any = channel.bind(file_service.put)
        stream = channel.bind(file_service.stall)(str(source))
        calls = [pool.submit(stream.write_to, File(down)), pool.submit(put, str(up), blocks())]
        until(lambda: have_all_data(tmp_path, 2))
        server.process.kill()
        errors = [type(it.exception()) for it in calls]
        is_over.set()
    assert errors == [ucrpc.Unavailable] * 2


def test_a_killed_client_fails_the_handlers_write(address: str, source: Path, target: Path) -> None:
    program = """
        import sys, threading, file_service, ucrpc
        address, source, target = sys.argv[1:]
        def blocks():
            yield ucrpc.File(source)
            threading.Event().wait()
        print("started")
        ucrpc.Channel(address, timeout=60).bind(file_service.put)(target, blocks())
    """
    with start_script(program, address, str(source), str(target)):
        until(lambda: have_all_data(target.parent))
    until(lambda: f"{target} has failed" in file_service.events)


@pytest.mark.linux
def test_no_descriptor_outlives_its_call(client: ProbeClient, source: Path, sparse: Path, target: Path) -> None:
    def open_files() -> set[Path]:
        found = set()
        for descriptor in Path("/proc/self/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                found.add(descriptor.readlink())
        return {it for it in found if it.parent == target.parent}

    client.echo(Note(text=str(source)), attachment=File(source), into=File(target))
    client.sum([Note(text=str(target)), File(source)])
    with client.count(Note(text=str(sparse))).with_attachments() as stream:
        next(stream), next(stream)
        assert sparse in open_files()
    until(lambda: not open_files())


def test_a_constructed_context_reads_files(source: Path) -> None:
    cx = ucrpc.Context(attachment=File(source, 1, 4))
    assert cx.attachment == DATA[1:5]
    cx.send(attachment=b"replaced")
    cx.send(attachment=File(source, 2, 4))
    assert cx.sent.attachment == DATA[2:6]
    cx.send(attachment=b"again")
    assert cx.sent.attachment.tobytes() == b"again"
