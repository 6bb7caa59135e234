"""Plays the role that the first argument describes. A process imports only the library that it measures."""

import importlib
import os
import sys

from .job import Job, Library

MODULES = {
    Library.PROTO: ".proto_ucrpc",
    Library.GRPCIO: ".proto_grpcio",
    Library.TYPED: ".typed_ucrpc",
    Library.PYZMQ: ".typed_pyzmq",
}


def main() -> None:
    job = Job.parse(sys.argv[1])
    module = importlib.import_module(MODULES[job.library], __package__)
    (module.serve if job.is_server else module.call)(job)


try:
    main()
except Exception as error:
    # The driver reports only the last line, and the libraries' threads must not delay the exit.
    print(f"{type(error).__name__}: {error}".replace("\n", " "), file=sys.stderr, flush=True)
    os._exit(1)
