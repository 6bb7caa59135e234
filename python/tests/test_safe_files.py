"""A file arrives as one version, whole and on the disk, or not at all."""

import asyncio
import contextlib
import ctypes
import fcntl
import mmap
import os
import platform
import shutil
import struct
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import file_service
import pyarrow as pa
import pytest
from support import PATIENCE, listen_address, start, start_script, until

import ucrpc
from ucrpc import File

MIB = 1 << 20
ACL = "system.posix_acl_access"
Save = Callable[[File], int]

shelf = ucrpc.Service("test.Shelf")
outcomes: list[str] = []
waits: list[float] = []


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


@shelf.raw
async def overwrite_on_loop(path: bytes, cx: ucrpc.Context) -> bytes:
    """Sends a range that is not cached, and writes at the metadata's offset at once, as another task would."""
    with open(path, "r+b", buffering=0) as file:  # noqa: ASYNC230
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        started = time.monotonic()
        cx.send(attachment=File(file, 0, 4 * MIB))
        waits.append(time.monotonic() - started)
        os.pwrite(file.fileno(), bytes(4096), int(cx.metadata["offset"]))
    return b""


@shelf.raw
async def send_on_loop(path: bytes, cx: ucrpc.Context) -> bytes:
    cx.send(attachment=File(path.decode()))
    outcomes.append("sent")
    return b""


@shelf.raw
def unattached(message: bytes, cx: ucrpc.Context) -> bytes:
    return message


@shelf.method
def text() -> str:
    return "short"


@shelf.method
def download(path: str, allow_changes: bool = False) -> Iterator[File]:
    yield File(path, allow_changes=allow_changes)


@shelf.method
async def download_on_loop(path: str) -> AsyncIterator[File]:
    yield File(path)


@shelf.method
async def patch_on_loop(path: str, blocks: ucrpc.Requests[File]) -> int:
    written: int = await blocks.write_to(File(path, 0))
    return written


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


@pytest.mark.linux
@pytest.mark.parametrize("offset", [4 * MIB - 4096, 4 * MIB])
def test_a_range_that_is_not_cached_is_sent_as_it_was(channel: ucrpc.Channel, target: Path, offset: int) -> None:
    target.write_bytes(data := os.urandom(5 * MIB))
    try:
        reply = channel.call("test.Shelf/overwrite_on_loop", bytes(target), metadata={"offset": str(offset)})
    except ucrpc.Aborted:
        # Only a stall of this machine excuses an error.
        assert waits[-1] >= 0.2
    else:
        assert reply.attachment == data[: 4 * MIB]


def test_a_future_sends_what_its_file_had(channel: ucrpc.Channel, target: Path) -> None:
    target.write_bytes(data := os.urandom(3 * MIB))
    source, scratch = File(target, 0, len(data)), bytes(target.with_name("scratch"))
    future = ucrpc.future(channel.call, "test.Shelf/scratch", scratch, attachment=source)
    target.write_bytes(b"")
    assert future.result().attachment == data


def test_a_stream_that_starts_later_sends_what_its_file_had(address: str, target: Path) -> None:
    async def main() -> list[bytes]:
        async with ucrpc.AsyncChannel(address, timeout=PATIENCE) as on_loop:
            stream = on_loop.open("test.Files/preface", __file__.encode(), attachment=File(target, 0, 3))
            await asyncio.to_thread(target.write_bytes, b"new")
            return [message async for message in stream]

    assert asyncio.run(main()) == [b"old"]


@contextlib.contextmanager
def write_in_progress(path: Path, half: int) -> Iterator[None]:
    """Pauses one `write` of `half` ones and `half` zeros in its middle, with a page fault of its source."""
    call = {"x86_64": 323, "aarch64": 282}[platform.machine()]
    if (faults := ctypes.CDLL(None).syscall(call, os.O_CLOEXEC)) < 0:
        pytest.skip("needs userfaultfd for the kernel's faults, which root has")
    with mmap.mmap(-1, 2 * half, mmap.MAP_PRIVATE) as source, path.open("r+b") as file, ThreadPoolExecutor() as pool:
        try:
            source.madvise(mmap.MADV_NOHUGEPAGE)
            source[:half] = b"\1" * half
            start = ctypes.addressof(ctypes.c_char.from_buffer(source))
            # These are UFFDIO_API and UFFDIO_REGISTER.
            fcntl.ioctl(faults, 0xC018AA3F, struct.pack("3Q", 0xAA, 0, 0))
            fcntl.ioctl(faults, 0xC020AA00, struct.pack("4Q", start + half, half, 1, 0))
            writing = pool.submit(os.pwrite, file.fileno(), source, 0)
            os.read(faults, 32)
            yield
        finally:
            os.close(faults)
        assert writing.result() == 2 * half


@pytest.mark.linux
def test_a_stream_waits_for_a_write_in_progress(channel: ucrpc.Channel, target: Path) -> None:
    target.write_bytes(b"\2" * 8 * MIB)
    copy = target.with_name("copy")
    with write_in_progress(target, 4 * MIB), pytest.raises(ucrpc.DeadlineExceeded):
        channel.bind(download, timeout=0.3)(str(target)).write_to(File(copy))
    channel.bind(download)(str(target)).write_to(File(copy))
    assert copy.read_bytes() == b"\1" * 4 * MIB + bytes(4 * MIB)


@pytest.mark.linux
def test_a_read_that_hangs_leaves_the_loop_free(channel: ucrpc.Channel, target: Path) -> None:
    # The write changes no byte, and only holds up the read.
    target.write_bytes(b"\1" * 4 * MIB + bytes(4 * MIB))
    outcomes.clear()
    with write_in_progress(target, 4 * MIB):
        hung = ucrpc.future(channel.call, "test.Shelf/send_on_loop", bytes(target))
        until(lambda: outcomes)
        assert channel.call("test.Shelf/send_on_loop", __file__.encode()).attachment == Path(__file__).read_bytes()
        assert not hung.done()
    assert hung.result().attachment == target.read_bytes()


@pytest.mark.linux
def test_a_cached_read_waits_for_a_write_that_has_stalled(channel: ucrpc.Channel, target: Path) -> None:
    half = 16 * mmap.PAGESIZE
    target.write_bytes(b"\2" * 2 * half)
    channel.call("test.Shelf/send_on_loop", bytes(target))
    with target.open("rb") as file, write_in_progress(target, half):
        # After these two steps, neither a dirty page nor the file's time shows the write.
        os.fsync(file.fileno())
        time.sleep(3.1)
        reading = ucrpc.future(channel.call, "test.Shelf/send_on_loop", bytes(target))
        wait([reading], 0.3)
    assert bytes(reading.result().attachment) == b"\1" * half + bytes(half)


def make_old(path: str | Path) -> None:
    """A file is also read twice until the kernel's clock has ticked after the last change of its status."""
    os.utime(path, (0, 0))
    time.sleep(0.06)


def test_a_copy_that_keeps_the_time_fails_a_stream(channel: ucrpc.Channel, target: Path) -> None:
    def read_during(change: Callable[[], object]) -> int:
        with target.open("rb") as file:
            os.fsync(file.fileno())
        make_old(target)
        blocks = channel.bind(download)(str(target)).with_attachments()
        first = len(next(blocks)[1])
        # The server stops at the window's end, and so sees nothing of the change until that is complete.
        time.sleep(0.2)
        change()
        return first + blocks.write_to(File(os.devnull))

    os.truncate(target, 32 * MIB)
    (other := target.with_name("other")).write_bytes(b"new" + bytes(32 * MIB - 3))
    make_old(other)
    assert read_during(lambda: target.chmod(0o600)) == 32 * MIB
    # A server that has stalled may notice that the copy empties the file first.
    with pytest.raises((ucrpc.Aborted, ucrpc.DataLoss)):
        read_during(lambda: shutil.copy2(other, target))


@pytest.mark.linux
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_write_through_a_mapping_of_overlayfs_on_tmpfs_fails_a_stream(channel: ucrpc.Channel) -> None:
    program = """
        import os, signal, subprocess, sys
        os.chdir(sys.argv[1])
        for name in "lower", "upper", "work", "merged":
            os.mkdir(name)
        options = "lowerdir=lower,upperdir=upper,workdir=work"
        subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", "merged"], check=True)
        print(f"/proc/{os.getpid()}/cwd/merged/model")
        signal.pause()
    """
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as folder,
        start("unshare", "-m", sys.executable, "-uc", textwrap.dedent(program), folder) as mounted,
    ):
        (path := Path(mounted.address)).touch()
        test_a_write_through_a_mapping_fails_a_stream(channel, path)


def test_a_write_through_a_mapping_fails_a_stream(channel: ucrpc.Channel, target: Path) -> None:
    os.truncate(target, 32 * MIB)
    with target.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0] = mapped[-1] = 1
        make_old(target)
        blocks = channel.bind(download)(str(target)).with_attachments()
        next(blocks)
        mapped[0] = mapped[-1] = 2
        with pytest.raises(ucrpc.Aborted, match="has changed"):
            blocks.write_to(File(os.devnull))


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


def test_only_an_empty_file_empties_a_file(channel: ucrpc.Channel, target: Path) -> None:
    with pytest.raises(ucrpc.FailedPrecondition, match="no attachment"):
        channel.bind(text, into=File(target))()
    for message in b"", b"data":
        with pytest.raises(ucrpc.FailedPrecondition, match="no attachment"):
            channel.call("test.Shelf/unattached", message, into=File(target))
    assert target.read_bytes() == b"old"

    (empty := target.with_name("empty")).touch()
    reply = channel.call("test.Shelf/send_on_loop", bytes(empty), into=File(target))
    assert (reply.written, reply.metadata, target.read_bytes()) == (0, {}, b"")
    target.write_bytes(b"old")
    assert (channel.bind(file_service.block, into=File(target))(str(empty), 0), target.read_bytes()) == (
        "attached",
        b"",
    )
    target.write_bytes(b"old")
    assert (channel.bind(download)(str(empty)).write_to(File(target)), target.read_bytes()) == (0, b"")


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


def is_locked(path: Path) -> bool:
    program = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+b'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    other = subprocess.run([sys.executable, "-S", "-c", program, path], capture_output=True, check=False)
    return b"BlockingIOError" in other.stderr


@pytest.mark.linux
def test_a_lock_that_is_younger_than_its_file_object_stays(save: Save, target: Path) -> None:
    with target.open("r+b") as file:
        older = File(file)
        fcntl.lockf(file, fcntl.LOCK_EX)
        save(older)
        del older
        assert is_locked(target)
    # The next duplicate closes the one that had to stay open.
    with open(os.devnull, "rb") as other:
        File(other)
    assert str(target) not in map(os.path.realpath, Path("/proc/self/fd").iterdir())


@pytest.mark.linux
def test_a_write_keeps_the_callers_lock(save: Save, target: Path) -> None:
    with target.open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        save(File(file))
        assert is_locked(target)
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
@pytest.mark.parametrize("opener", ["server reads", "server writes", "client reads", "client writes"])
def test_an_open_that_hangs_leaves_the_loop_free(address: str, target: Path, opener: str) -> None:
    program = """
        import fcntl, signal, sys
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
        with open(sys.argv[1], "r+b") as file:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            print("leased")
            signal.sigwait([signal.SIGIO])
            print("asked")
            signal.pause()
    """
    (free := target.with_name("free")).write_bytes(b"new")
    source, copy = (target, free) if opener.endswith("reads") else (free, target)

    async def transfer(on_loop: Any) -> Any:
        if opener in ("server reads", "client writes"):
            return await on_loop.bind(download_on_loop)(str(source)).write_to(File(copy, 0))
        return await on_loop.bind(patch_on_loop)(str(copy), [File(source)])

    async def main() -> None:
        async with ucrpc.AsyncChannel(address, timeout=PATIENCE) as on_loop:
            with start_script(program, str(target)) as holder:
                hung = asyncio.create_task(transfer(on_loop))
                await asyncio.to_thread(holder.line)
                await on_loop.call("test.Shelf/send_on_loop", __file__.encode())
                assert not hung.done()
            assert await hung == 3

    asyncio.run(main())
    assert target.read_bytes() == free.read_bytes()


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


@pytest.mark.linux
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_user_who_may_only_read_gets_one_version(channel: ucrpc.Channel) -> None:
    with tempfile.NamedTemporaryFile() as file:
        file.truncate(32 * MIB)
        os.chmod(file.name, 0o644)
        assert channel.bind(download)(file.name).write_to(File(os.devnull)) == 32 * MIB
        with mmap.mmap(file.fileno(), 0) as mapped:
            mapped[0] = mapped[-1] = 1
            make_old(file.name)
            with as_user(4100):
                assert channel.bind(download)(file.name).write_to(File(os.devnull)) == 32 * MIB
                blocks = channel.bind(download)(file.name).with_attachments()
                next(blocks)
                mapped[0] = mapped[-1] = 2
                with pytest.raises(ucrpc.Aborted, match="has changed"):
                    blocks.write_to(File(os.devnull))
