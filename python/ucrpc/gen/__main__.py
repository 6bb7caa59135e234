"""Generates one typed Python module from `.proto` files, without protoc.

The module also has the messages of the files' imports, and shares its classes with protoc's `NAME_pb2`, in either order
of import. Type checkers need the package types-protobuf, and a file with an `edition` needs grpcio-tools.
"""

import argparse
import re
from pathlib import Path

from ._module import write_module
from ._schema import compile_schema


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ucrpc.gen", description=__doc__)
    parser.add_argument("files", metavar="FILE.proto", nargs="+", type=Path)
    parser.add_argument(
        "-I",
        "--include",
        metavar="DIR",
        action="append",
        type=Path,
        help="where to look for imports; may be repeated (default: the folders of the files)",
    )
    parser.add_argument(
        "-o", "--output", metavar="FILE.py", type=Path, help="default: NAME_rpc.py beside the first file, NAME.proto"
    )
    arguments = parser.parse_args()
    files = arguments.files
    includes = arguments.include or list(dict.fromkeys(file.parent for file in files))
    name = re.sub(r"\W", "_", files[0].stem) + "_rpc.py"
    # A file may be named as an import would name it.
    first = next((it / files[0] for it in (Path(), *includes) if (it / files[0]).is_file()), files[0])
    output = arguments.output or first.with_name(name)
    try:
        schema = compile_schema(files, includes)
        source = write_module(schema, [file.name for file in files])
        (output / name if output.is_dir() else output).write_text(source, encoding="utf-8")
    except (OSError, ValueError) as error:
        parser.exit(1, f"error: {error}\n")


if __name__ == "__main__":
    main()
