"""Compiles `.proto` files to the descriptors that protoc embeds in its `_pb2` modules.

protobuf's pool takes a file twice only if both descriptors are equal, also in details that have no meaning.
"""

import importlib.util
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import Message

from .. import _native


def compile_schema(files: list[Path], includes: list[Path]) -> FileDescriptorSet:
    try:
        schema = FileDescriptorSet.FromString(_native.compile_protos(files, includes))
    except ValueError as error:
        if "uses an edition" not in str(error):
            raise
        schema = _compile_with_protoc(files, includes)

    for file in schema.file:
        _drop_implied_json_names(file)
    return schema


def _compile_with_protoc(files: list[Path], includes: list[Path]) -> FileDescriptorSet:
    if importlib.util.find_spec("grpc_tools") is None:
        raise ValueError("a file with an edition needs protoc: install the package grpcio-tools")

    names = [_native.import_name(file, includes) for file in files]
    with tempfile.NamedTemporaryFile() as output:
        options = ["--include_imports", "--include_source_info", f"-o{output.name}", *(f"-I{it}" for it in includes)]
        command = [sys.executable, "-m", "grpc_tools.protoc", *options, *names]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise ValueError(done.stderr.strip())
        schema = FileDescriptorSet.FromString(output.read())

    # What a file imports only for its options is not needed at run time, and may have no module.
    needed = set(names)
    for file in reversed(schema.file):
        if file.name in needed:
            needed.update(file.dependency)
    return FileDescriptorSet(file=[file for file in schema.file if file.name in needed])


def _declarations(parent: Message, path: tuple[int, ...] = ()) -> Iterator[tuple[tuple[int, ...], Message]]:
    """All that a file declares, with the paths of protobuf's `SourceCodeInfo`."""
    for field, members in parent.ListFields():
        if field.message_type is not None and not isinstance(members, Message):
            for index, member in enumerate(members):
                yield (*path, field.number, index), member
                yield from _declarations(member, (*path, field.number, index))


def _drop_implied_json_names(file: FileDescriptorProto) -> None:
    written = {tuple(place.path) for place in file.source_code_info.location}
    for path, field in _declarations(file):
        if isinstance(field, FieldDescriptorProto) and (*path, field.JSON_NAME_FIELD_NUMBER) not in written:
            field.ClearField("json_name")
