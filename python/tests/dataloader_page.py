"""Runs the programs of docs/dataloader.md with torch's DataLoader, against the Rust example `files`."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from support import HERE, run, start

ROOT = HERE.parent.parent
SAMPLES, SHARDS, CHECKPOINT = re.findall(
    r"^```python\n(.*?)^```", (ROOT / "docs/dataloader.md").read_text(), re.MULTILINE | re.DOTALL
)
MODEL = np.random.default_rng(1).bytes((9 << 20) + 5)


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("data")
    np.arange(1000 * 2048, dtype="int32").tofile(folder / "tokens.bin")
    (folder / "model.safetensors").write_bytes(MODEL)
    for number, shard in enumerate(np.arange(8 * 3 * 5000).reshape(8, 3, 5000)):
        with pa.ipc.new_file(folder / f"shard-{number}.arrow", pa.schema({"x": pa.int64()})) as writer:
            for column in shard:
                writer.write_batch(pa.record_batch({"x": column}))
    with start(ROOT / "target/debug/examples/files", "serve", "auto://127.0.0.1:0", folder) as server:
        yield server.address.removeprefix("listening ")


def output_of(program: str, address: str, folder: Path) -> str:
    run(sys.executable, "-m", "ucrpc.gen", ROOT / "examples/proto/files.proto", "-o", folder)
    (folder / "program.py").write_text(program.replace("auto://node7:7200", address))
    return run(sys.executable, "program.py", cwd=folder).stdout


def numbers_loaded_by(program: str, address: str, folder: Path) -> list[int]:
    """Makes the program print the numbers of its batches, and fork its workers as it would before Python 3.14."""
    assert "print(batch.shape)" in program
    program = program.replace("print(batch.shape)", "print(*batch.flatten().tolist())")
    program = "import multiprocessing; multiprocessing.set_start_method('fork')\n" + program
    return sorted(map(int, output_of(program, address, folder).split()))


def test_workers_load_each_sample_once_and_get_rdma(address: str, tmp_path: Path) -> None:
    program = SAMPLES.replace(
        "        return row\n",
        "        self.files.channel.connect()\n"
        "        assert self.files.read(Range(name='tokens.bin', end=0)).transport == 'ucx'\n"
        "        return row\n",
    )
    assert program != SAMPLES
    assert numbers_loaded_by(program, address, tmp_path) == list(range(1000 * 2048))


def test_workers_load_each_batch_of_arrow_once(address: str, tmp_path: Path) -> None:
    assert numbers_loaded_by(SHARDS, address, tmp_path) == list(range(8 * 3 * 5000))


def test_a_checkpoint_arrives_whole(address: str, tmp_path: Path) -> None:
    assert output_of(CHECKPOINT, address, tmp_path) == f"{len(MODEL)} bytes\n"
    assert (tmp_path / "copy.safetensors").read_bytes() == MODEL
