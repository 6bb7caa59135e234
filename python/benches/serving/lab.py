"""Starts the processes of a measurement."""

import contextlib
import dataclasses
import json
import os
import select
import subprocess
from pathlib import Path
from typing import Any

from turns import TUNED

from .job import Figures, Job

BENCHES = Path(__file__).resolve().parents[1]
PROTOS = BENCHES.parents[1] / "benches/wide/proto"
# The seconds for a process to start, warm up and check its results.
MARGIN = 60


class Failure(Exception):
    pass


class Lab:
    """Measures with one interpreter, and so with one build of ucrpc. Its generated code goes to `folder`."""

    def __init__(self, python: str, folder: Path, tunes_malloc: bool):
        self._python = python
        folder.mkdir()
        generate = [python, "-m", "ucrpc.gen", "wide.proto", "-o", str(folder)]
        subprocess.run(generate, cwd=PROTOS, check=True, stdout=subprocess.DEVNULL)
        # OpenBLAS would start threads that spin.
        variables = {"PYTHONPATH": f"{BENCHES}{os.pathsep}{folder}", "OPENBLAS_NUM_THREADS": "1"}
        self._environment = os.environ | variables | (TUNED if tunes_malloc else {})

    def measure(self, job: Job) -> Figures:
        with contextlib.ExitStack() as processes:
            if job.has_server:
                pid, [target] = self._start(processes, "serve", job)
                job = dataclasses.replace(job, target=target, server_pid=pid)
            return Figures(**self._start(processes, "call", job)[1])

    def _start(self, processes: contextlib.ExitStack, role: str, job: Job) -> tuple[int, Any]:
        """Returns the id of the new process, and the first thing that it says."""
        command = [self._python, "-m", "serving.role", role, json.dumps(dataclasses.asdict(job))]
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=self._environment, cwd=BENCHES)
        processes.enter_context(process)
        processes.callback(process.kill)
        assert process.stdout is not None
        if not select.select([process.stdout], [], [], MARGIN + 2 * job.seconds)[0]:
            raise Failure(f"`{role}` has stalled")
        if not (line := process.stdout.readline()):
            raise Failure(f"`{role}` has failed")
        return process.pid, json.loads(line)
