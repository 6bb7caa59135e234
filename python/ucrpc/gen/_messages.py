"""The declarations of messages and enums that a type checker reads. At run time, protobuf makes the classes."""

import keyword

from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field

from ._names import Comments, Names, indented

# A field may have the name of a builtin type, so those are qualified.
_SCALARS = {
    Field.TYPE_DOUBLE: "_b.float",
    Field.TYPE_FLOAT: "_b.float",
    Field.TYPE_BOOL: "_b.bool",
    Field.TYPE_STRING: "_b.str",
    Field.TYPE_BYTES: "_b.bytes",
}


def declare_enum(name: str, enum: EnumDescriptorProto) -> list[str]:
    values = [f"{value.name}: _t.ClassVar[_b.int]" for value in enum.value if not keyword.iskeyword(value.name)]
    return [f"class {name}(_Enum):", *indented(values or ["pass"]), ""]


def declare_message(
    name: str, message: DescriptorProto, names: Names, comments: Comments, path: tuple[int, ...]
) -> list[str]:
    body = comments.docstring(path)
    for enum in message.enum_type:
        if not keyword.iskeyword(enum.name):
            body += declare_enum(enum.name, enum)
        body += [f"{value.name}: _t.ClassVar[_b.int]" for value in enum.value if not keyword.iskeyword(value.name)]
    for index, nested in enumerate(message.nested_type):
        if not nested.options.map_entry and not keyword.iskeyword(nested.name):
            place = (*path, DescriptorProto.NESTED_TYPE_FIELD_NUMBER, index)
            body += declare_message(nested.name, nested, names, comments, place)
    parameters = []
    for index, field in enumerate(message.field):
        if not keyword.iskeyword(field.name):
            held, accepted = _types(field, names)
            body += [f"{field.name}: {held}", *comments.docstring((*path, DescriptorProto.FIELD_FIELD_NUMBER, index))]
            parameters.append(f"{field.name}: {accepted} | None = ...,")
    parameters = ["_self,", *(["*,"] if parameters else []), *parameters]
    if any(keyword.iskeyword(field.name) for field in message.field):
        parameters.append("**_keywords: _t.Any,")
    body += ["def __init__(", *indented(parameters), ") -> None: ..."]
    return [f"class {name}(_Message):", *indented(body), ""]


def _element(field: Field, names: Names) -> str:
    is_message = field.type in (Field.TYPE_MESSAGE, Field.TYPE_GROUP)
    return names.types[field.type_name] if is_message else _SCALARS.get(field.type, "_b.int")


def _types(field: Field, names: Names) -> tuple[str, str]:
    """The type of the attribute, and what the constructor accepts."""
    element = _element(field, names)
    accepted = f"{element} | _b.str" if field.type == Field.TYPE_ENUM else element
    message = names.messages.get(field.type_name)
    if message is not None and message.options.map_entry:
        key, value = (_element(part, names) for part in message.field)
        kind = "MessageMap" if message.field[1].type == Field.TYPE_MESSAGE else "ScalarMap"
        return f"_containers.{kind}[{key}, {value}]", f"_abc.Mapping[{key}, {value}]"
    if field.label == Field.LABEL_REPEATED:
        kind = "Scalar" if message is None else "Composite"
        return f"_containers.Repeated{kind}FieldContainer[{element}]", f"_abc.Iterable[{accepted}]"
    return element, accepted
