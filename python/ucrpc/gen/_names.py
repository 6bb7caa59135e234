"""The Python names of what `.proto` files declare, and their comments."""

import collections
import importlib.resources
import keyword
import re
from collections.abc import Container, Iterable, Sequence

from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto


def is_builtin(file: FileDescriptorProto) -> bool:
    """Returns true if the package protobuf has a module for this file."""
    below = file.name.removeprefix("google/protobuf/")
    module = importlib.resources.files("google.protobuf") / (below.removesuffix(".proto") + "_pb2.py")
    return below != file.name and module.is_file()


def builtin_module(file: FileDescriptorProto) -> str:
    return file.name.removesuffix(".proto").replace("/", ".") + "_pb2"


def full_name(file: FileDescriptorProto, name: str) -> str:
    return f"{file.package}.{name}" if file.package else name


def escaped(name: str, taken: Container[str] = ()) -> str:
    while keyword.iskeyword(name) or name in taken:
        name += "_"
    return name


def snake_case(name: str) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()


class Names:
    """Names the types and services of all files in one module. If packages share a name, each prefixes its own."""

    def __init__(self, files: Sequence[FileDescriptorProto]):
        self.types: dict[str, str] = {}
        self.services: dict[str, str] = {}
        self.messages: dict[str, DescriptorProto] = {}
        own = [file for file in files if not is_builtin(file)]
        self._uses = collections.Counter(name for file in own for name in self._declared(file))
        for file in files:
            for name in self._declared(file):
                python = (
                    f"_{builtin_module(file).replace('.', '_')}.{name}" if is_builtin(file) else self._top(file, name)
                )
                self.types["." + full_name(file, name)] = python
            for message in file.message_type:
                self._add_nested("." + full_name(file, message.name), message)
        taken = set(self.types.values())
        for file in own:
            for service in file.service:
                full = full_name(file, service.name)
                stem = self.types.pop("." + full)
                while taken & {f"{stem}Base", f"{stem}Client", f"Async{stem}Client"}:
                    stem += "Service"
                taken |= {f"{stem}Base", f"{stem}Client", f"Async{stem}Client"}
                self.services[full] = stem

        # The values of top-level enums. One whose name is in use stays reachable through its enum.
        values = [value for file in own for enum in file.enum_type for value in enum.value]
        uses = collections.Counter([*taken, *keyword.kwlist, *(value.name for value in values)])
        self.values = {it.name: it.number for it in values if uses[it.name] == 1 and not it.name.startswith("_")}

    @staticmethod
    def _declared(file: FileDescriptorProto) -> Iterable[str]:
        yield from (message.name for message in file.message_type)
        yield from (enum.name for enum in file.enum_type)
        yield from (service.name for service in file.service)

    def _top(self, file: FileDescriptorProto, name: str) -> str:
        return escaped(full_name(file, name).replace(".", "_") if self._uses[name] > 1 else name)

    def _add_nested(self, full: str, message: DescriptorProto) -> None:
        self.messages[full] = message
        for name in [*(it.name for it in message.nested_type), *(it.name for it in message.enum_type)]:
            is_reachable = not keyword.iskeyword(name) and self.types[full] != "_t.Any"
            self.types[f"{full}.{name}"] = f"{self.types[full]}.{name}" if is_reachable else "_t.Any"
        for nested in message.nested_type:
            self._add_nested(f"{full}.{nested.name}", nested)


class Comments:
    """The comments of a file, by the paths of protobuf's `SourceCodeInfo`."""

    def __init__(self, file: FileDescriptorProto):
        places = file.source_code_info.location
        self._texts = {tuple(place.path): place.leading_comments or place.trailing_comments for place in places}

    def docstring(self, path: tuple[int, ...], otherwise: str = "") -> list[str]:
        text = self._texts.get(path, "").strip() or otherwise
        lines = [line.strip() for line in text.replace("\\", "\\\\").replace('"', '\\"').splitlines()]
        if len(lines) <= 1:
            return [f'"""{line}"""' for line in lines]
        return [f'"""{lines[0]}', *lines[1:], '"""']


def indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" if line else "" for line in lines]
