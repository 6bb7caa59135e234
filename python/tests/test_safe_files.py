"""A file arrives as one version, whole and on the disk, or not at all."""

import asyncio
import contextlib
import fcntl
import os
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import file_service
import pyarrow as pa
import pytest
from support import PATIENCE, listen_address, start_script, until

import ucrpc
from ucrpc import File

MIB = 1 << 20
ACL = "system.posix_acl_access"
Save = Callable[[File], int]

shelf = ucrpc.Service("test.Shelf")
outcomes: list[str] = []


@shelf.raw
def scratch(path: bytes, cx: ucrpc.Context) -> bytes:
    """Reuses its file at once, as the next handler would."""
    Path(path.decode()).write_bytes(bytes(cx.attachment))
    cx.send(attachment=File(path.decode()))
    Path(path.decode()).write_bytes(b"another client's bytes")
    return b""


@shelf.raw
async def scratch_on_loop(path: bytes, cx: ucrpc.Context) -> bytes:
    await asyncio.to_thread(Path(path.decode()).write_bytes, bytes(cx.attachment))
    cx.send(attachment=File(path.decode(), 0, len(cx.attachment)))
    return b""


@shelf.method
def download(path: str, allow_changes: bool = False) -> Iterator[File]:
    yield File(path, allow_changes=allow_changes)


@shelf.method
def upload_late(path: str, blocks: ucrpc.Requests[File]) -> None:
    """Has taken the whole stream before its caller gives up."""
    list(blocks.with_attachments())
    outcomes.append("read")
    until(lambda: ucrpc.context().cancelled)
    try:
        blocks.write_to(File(path))
        outcomes.append("written")
    except ucrpc.RpcError:
        outcomes.append("refused")


@shelf.method
def fetch(size: int) -> bytes:
    return b"n" * size


@shelf.method
def batches() -> Iterator[pa.RecordBatch]:
    yield from pa.table({"id": range(50)}).to_batches(max_chunksize=10)


@shelf.method
def parts() -> Iterator[dict[str, pa.RecordBatch]]:
    yield {"rows": pa.record_batch({"id": range(50)})}


@pytest.fixture(scope="module")
def address(transport: str) -> Iterator[str]:
    with ucrpc.Server(listen_address(transport), shelf, file_service.files) as server:
        yield server.address


@pytest.fixture
def channel(address: str) -> Iterator[ucrpc.Channel]:
    with ucrpc.Channel(address, timeout=PATIENCE) as it:
        yield it


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "target").write_bytes(b"old")
    return tmp_path / "target"


@pytest.fixture
def save(channel: ucrpc.Channel) -> Iterator[Save]:
    """Downloads the bytes "new" into a `File`."""
    with tempfile.NamedTemporaryFile() as source:
        source.write(b"new")
        source.flush()
        os.chmod(source.name, 0o644)
        yield lambda file: channel.bind(download)(source.name).write_to(file)


@pytest.mark.parametrize("method", ["scratch", "scratch_on_loop"])
def test_a_handler_sends_what_its_file_had(channel: ucrpc.Channel, target: Path, method: str) -> None:
    for size in 5, 3 * MIB:
        data = os.urandom(size)
        assert channel.call(f"test.Shelf/{method}", bytes(target), attachment=data).attachment == data


def test_a_stream_is_one_version_unless_changes_are_allowed(channel: ucrpc.Channel, target: Path) -> None:
    def read_while_it_grows(allow_changes: bool) -> int:
        os.truncate(target, 32 * MIB)
        blocks = channel.bind(download)(str(target), allow_changes).with_attachments()
        first = len(next(blocks)[1])
        os.truncate(target, 33 * MIB)
        return first + blocks.write_to(File(os.devnull))

    assert read_while_it_grows(True) == 32 * MIB
    with pytest.raises(ucrpc.Aborted, match="allow_changes"):
        read_while_it_grows(False)


def test_a_call_that_is_over_replaces_nothing(address: str, target: Path) -> None:
    async def main() -> None:
        async with ucrpc.AsyncChannel(address, timeout=PATIENCE) as on_loop:
            remote: Any = on_loop.bind(upload_late)
            call = asyncio.create_task(remote(str(target), [File(__file__)]))
            await asyncio.to_thread(until, lambda: outcomes)
            call.cancel()
            await asyncio.wait([call])
            await asyncio.to_thread(until, lambda: len(outcomes) == 2)

    outcomes.clear()
    asyncio.run(main())
    assert (outcomes[1], target.read_bytes()) == ("refused", b"old")


@pytest.mark.parametrize("size", [1, 1000, 100_000])
def test_a_result_is_no_file(channel: ucrpc.Channel, target: Path, size: int) -> None:
    for method in fetch, "test.Shelf/fetch":
        with pytest.raises(ucrpc.FailedPrecondition, match="has sent values"):
            channel.bind(method, into=File(target))(size=size)
    assert target.read_bytes() == b"old"


def test_arrows_data_is_no_file(channel: ucrpc.Channel, target: Path, tmp_path: Path) -> None:
    methods: list[Any] = [channel.bind(batches), channel.stream("test.Shelf/batches"), channel.bind(parts)]
    for method in methods:
        with pytest.raises(ucrpc.FailedPrecondition, match="has sent values"):
            method().write_to(File(target))
    assert target.read_bytes() == b"old"

    for rows in 5, 200_000:
        table = pa.table({"id": range(rows)})
        with pa.ipc.new_stream(str(tmp_path / "stored"), table.schema) as writer:
            writer.write(table)
        channel.bind(download)(str(tmp_path / "stored")).write_to(File(target))
        assert pa.ipc.open_stream(target.read_bytes()).read_all() == table


def test_an_open_file_is_written_at_its_position(save: Save, channel: ucrpc.Channel, target: Path) -> None:
    with target.open("r+b") as file:
        file.write(b"0123456789abcdef")
        file.seek(0)
        assert file.read(1) == b"0"
        assert (save(File(file)), save(File(file)), save(File(file, 13))) == (3, 3, 3)
        # This seek is answered from the file's buffer.
        assert (file.read(1), file.seek(9), file.read()) == (b"7", 9, b"9abcnew")
    with target.open("ab") as file:
        channel.bind(file_service.block, into=File(file))(str(target), 13)
    assert target.read_bytes() == b"0newnew789abcnewnew"

    reader, writer = os.pipe()
    with open(reader, "rb") as output, open(writer, "wb") as pipe:
        assert (save(File(pipe)), output.read(3)) == (3, b"new")


@pytest.mark.linux
def test_a_write_keeps_the_callers_lock(save: Save, target: Path) -> None:
    program = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+b'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    with target.open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        save(File(file))
        other = subprocess.run([sys.executable, "-S", "-c", program, target], capture_output=True, check=False)
        assert b"BlockingIOError" in other.stderr
        kept = File(file)
    with pytest.raises(ValueError, match="keep that open"):
        save(kept)
    assert target.read_bytes() == b"new"


@pytest.mark.linux
def test_a_lease_is_waited_for(channel: ucrpc.Channel, target: Path) -> None:
    program = """
        import fcntl, signal, sys
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
        with open(sys.argv[1], "r+b") as file:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            print("leased", flush=True)
            signal.sigwait([signal.SIGIO])
    """
    with start_script(program, str(target)):
        assert channel.bind(download)(str(target)).write_to(File(os.devnull)) == 3


@pytest.mark.linux
def test_special_files_are_refused_with_their_cause(save: Save, channel: ucrpc.Channel, target: Path) -> None:
    with target.open("r+b") as file, pytest.raises(OSError, match=r"open already.*: '/dev/fd/\d+'"):
        save(File(f"/dev/fd/{file.fileno()}"))
    with pytest.raises(IsADirectoryError):
        save(File(target.parent))
    with pytest.raises(ucrpc.InvalidArgument, match="fewer bytes than its size says"):
        channel.bind(download)("/sys/devices/system/cpu/online").write_to(File(target))
    assert target.read_bytes() == b"old"

    # Some file systems take the flag and ignore it.
    with open(os.open(target, os.O_WRONLY | os.O_DIRECT), "wb") as direct:
        try:
            save(File(direct))
        except ucrpc.InvalidArgument as error:
            assert "O_DIRECT" in error.message
        else:
            assert target.read_bytes() == b"new"


def acl_for(user: int) -> bytes:
    """The owner and `user` may read and write, and the owning group may do nothing."""
    entries = [(1, 6, -1), (2, 6, user), (4, 0, -1), (0x10, 6, -1), (0x20, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


@pytest.mark.linux
def test_a_new_file_has_the_old_acl_and_not_the_folders(save: Save, target: Path) -> None:
    os.setxattr(target.parent, "system.posix_acl_default", acl_for(os.getuid()))
    save(File(target))
    assert ACL not in os.listxattr(target)

    os.setxattr(target, ACL, acl_for(os.getuid()))
    os.removexattr(target.parent, "system.posix_acl_default")
    save(File(target, sync=False))
    assert (os.getxattr(target, ACL), target.read_bytes()) == (acl_for(os.getuid()), b"new")


@contextlib.contextmanager
def as_user(user: int) -> Iterator[None]:
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_new_file_has_the_old_owner_or_is_refused_at_once(save: Save) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "model")
        # The channel connects while this process is still root.
        save(File(path))
        path.write_bytes(b"old")
        path.chmod(0o666)
        os.chown(path, 4100, os.getegid())
        for mode, user, cause in (0o755, 4100, "in its folder"), (0o777, 4200, "owner"), (0o1777, 4200, "owner"):
            os.chmod(folder, mode)
            with as_user(user), pytest.raises(PermissionError, match=f"{cause}.*write to the open file: '{path}'"):
                save(File(path))
        assert (path.read_bytes(), os.listdir(folder)) == (b"old", ["model"])

        with as_user(4100):
            save(File(path))
            path.chmod(0o440)
            with pytest.raises(PermissionError):
                save(File(path))
        os.chown(path, 4100, 4200)
        save(File(path))
        now = path.stat()
        assert (now.st_uid, now.st_gid, now.st_mode & 0o777, path.read_bytes()) == (4100, 4200, 0o440, b"new")
