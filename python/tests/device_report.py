"""`python -m ucrpc.gpucheck` on the devices of the tests. Each of its processes imports this file, and so gets them.

`PLANTED_FAULT` names a function of `ucrpc._gpu._staging` that is to do nothing.
"""

import os
import sys

import accelerator  # noqa: F401

from ucrpc._gpu import _staging
from ucrpc.gpucheck.__main__ import main

if fault := os.environ.get("PLANTED_FAULT"):
    setattr(_staging, fault, lambda *_: iter(()))

if __name__ == "__main__":
    sys.exit(main())
