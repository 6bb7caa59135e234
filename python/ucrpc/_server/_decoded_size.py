"""Describes a type of protobuf to the native module, which estimates a request's memory before it is decoded.

The sizes are those of upb, protobuf's runtime, which gives each message room for all its fields. They count twice,
because a server's budget for running requests is twice its `max_message`, or 1 GiB if that is more, and one request
may take only half of it.
"""

from typing import Any, NamedTuple

_WEIGHT = 2
_POINTER = 8
_TEXT = 16
# A list doubles as it grows, and the arena keeps the former copies.
_GROWTH = 2
# An entry of a map has a slot in a table, which grows in the same way, and a copy of its key.
_ENTRY = 96


class Field(NamedTuple):
    """A field whose values take memory outside their message."""

    number: int
    is_repeated: bool
    size: int
    """The bytes for each value, without its text."""
    width: int | None
    """The bytes of a number on the wire, or 0 if they vary. `None` for text and messages."""
    message: int | None
    """The index of its type."""


def describe(request: Any) -> list[list[Field]]:
    """The fields of the descriptor `request`, and of each type that it contains. Empty for a flat message."""
    types = [request]
    indexes = {request: 0}
    described = []
    for schema in types:
        fields = []
        for field in sorted(_fields_of(schema), key=lambda it: int(it.number)):
            if (inner := field.message_type) is not None:
                if indexes.setdefault(inner, len(types)) == len(types):
                    types.append(inner)
                slot = _ENTRY if inner.GetOptions().map_entry else _GROWTH * _POINTER * field.is_repeated
                fields.append(
                    Field(field.number, field.is_repeated, _WEIGHT * (slot + _size(inner)), None, indexes[inner])
                )
            elif field.cpp_type == field.CPPTYPE_STRING:
                fields.append(
                    Field(field.number, field.is_repeated, _WEIGHT * _GROWTH * _TEXT * field.is_repeated, None, None)
                )
            elif field.is_repeated:
                fields.append(Field(field.number, True, _WEIGHT * _inline(field), _width(field), None))
        described.append(fields)
    return described if any(it.is_repeated or it.message is not None for it in described[0]) else []


def _fields_of(schema: Any) -> list[Any]:
    return [*schema.fields, *(schema.file.pool.FindAllExtensions(schema) if schema.is_extendable else ())]


def _size(schema: Any) -> int:
    """A message has a header, a bit for the presence of each field, and one slot for all fields of a oneof."""
    slots: dict[object, int] = {}
    for field in schema.fields:
        key = field.containing_oneof or field
        slots[key] = max(slots.get(key, 0), _POINTER if field.is_repeated else _inline(field))
    return 2 * _POINTER + len(slots) // 8 + sum(slots.values())


def _inline(field: Any) -> int:
    narrow = (field.CPPTYPE_INT32, field.CPPTYPE_UINT32, field.CPPTYPE_FLOAT, field.CPPTYPE_ENUM)
    sizes = {field.CPPTYPE_STRING: _TEXT, field.CPPTYPE_BOOL: 1, **dict.fromkeys(narrow, 4)}
    return sizes.get(field.cpp_type, 8)


def _width(field: Any) -> int:
    if field.type in (field.TYPE_FLOAT, field.TYPE_FIXED32, field.TYPE_SFIXED32):
        return 4
    return 8 if field.type in (field.TYPE_DOUBLE, field.TYPE_FIXED64, field.TYPE_SFIXED64) else 0
