"""Tests and measures tensors on this host's GPU, next to the other libraries that are installed.

It ends within ten minutes, and needs about 13 GB on an idle GPU. The exit code is 1 if ucrpc has failed, and 2 if
there is no GPU or the time has run out. A failure of another library does not change it.
"""

import argparse
import importlib.util
import sys


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m ucrpc.gpucheck", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="run only these lines of the report")
    parser.add_argument("--device", type=int, default=0, metavar="N", help="the number of the GPU (default: 0)")
    parser.add_argument("--quick", action="store_true", help="use small tensors and time one round only")
    options = parser.parse_args()
    if options.device < 0:
        parser.error("the number of a GPU cannot be negative")
    if importlib.util.find_spec("torch") is None:
        parser.error("this needs torch: install its build for your GPU")

    from ._report import NAMES, Report

    if unknown := [it for it in options.names if it not in NAMES]:
        parser.error(f"there is no line {unknown[0]!r}: choose from {', '.join(NAMES)}")
    return Report(options.device, options.quick).print(options.names or NAMES)


if __name__ == "__main__":
    sys.exit(main())
