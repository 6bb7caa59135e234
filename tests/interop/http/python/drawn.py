"""Draws values of the schemas in a folder, prints each, and compares the answer with protobuf's own verdict."""

import collections
import json
import random
import subprocess
import sys

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.descriptor import FieldDescriptor as Field

VALUES = 150
random.seed(1)


def scalar(field):
    def number(bits, is_signed):
        drawn = random.choice([0, 1, 2**bits - 1, random.getrandbits(random.randint(1, bits))])
        return drawn - 2**bits if is_signed and drawn >= 2 ** (bits - 1) else drawn

    if field.enum_type:
        return random.choice(field.enum_type.values).number
    if field.type == Field.TYPE_BYTES:
        return random.randbytes(random.choice([0, 3, 200]))
    return {
        Field.CPPTYPE_INT32: lambda: number(32, True),
        Field.CPPTYPE_INT64: lambda: number(64, True),
        Field.CPPTYPE_UINT32: lambda: number(32, False),
        Field.CPPTYPE_UINT64: lambda: number(64, False),
        Field.CPPTYPE_BOOL: lambda: random.random() < 0.5,
        Field.CPPTYPE_STRING: lambda: random.choice(["", "a", "Gr\u00fc\u00dfe" * 30]),
    }.get(field.cpp_type, lambda: random.choice([0.0, -1.5, float("inf")]))()


def fill(message, depth, forgets, has):
    """`forgets` is the share of required fields that stay unset. `has` learns whether there is a map."""
    kind = message.DESCRIPTOR
    for field in [*kind.fields, *kind.file.pool.FindAllExtensions(kind)]:
        is_required = field.label == Field.LABEL_REQUIRED
        if random.random() < (forgets if is_required else 0.4 + 0.2 * depth):
            continue
        if field.is_extension and not field.message_type:
            message.Extensions[field] = scalar(field)
            continue
        value = message.Extensions[field] if field.is_extension else getattr(message, field.name)
        if field.message_type and field.message_type.GetOptions().map_entry:
            has.add("map")
            key, item = field.message_type.fields
            for name in {scalar(key) for _ in range(2)}:
                if item.message_type:
                    fill(value[name], depth + 1, forgets, has)
                else:
                    value[name] = scalar(item)
        elif field.label == Field.LABEL_REPEATED:
            for _ in range(random.randint(1, 3)):
                if field.message_type:
                    fill(value.add(), depth + 1, forgets, has)
                else:
                    value.append(scalar(field))
        elif field.message_type:
            value.SetInParent()
            fill(value, depth + 1, forgets, has)
        else:
            setattr(message, field.name, scalar(field))


def compare(name, kind):
    message, has = kind(), set()
    fill(message, 0, random.choice([0, 0, 0.1]), has)
    sent = message.SerializePartialToString()
    print(json.dumps([name, list(sent)]), flush=True)
    answer = json.loads(sys.stdin.readline())
    is_valid = not message.FindInitializationErrors()
    assert (answer is not None) == is_valid, f"{name} has the other verdict for {sent.hex()}"
    if not is_valid:
        return "refused"
    # The entries of a map have no order.
    is_same = kind.FromString(bytes(answer)) == message if has else bytes(answer) == sent
    assert is_same, f"{name}: {sent.hex()} has become {bytes(answer).hex()}"
    return "same"


def main():
    command = ["protoc", f"-I{sys.argv[1]}", "-o/dev/stdout", "drawn2.proto", "drawn3.proto"]
    files = descriptor_pb2.FileDescriptorSet.FromString(subprocess.check_output(command)).file
    pool = descriptor_pool.DescriptorPool()
    for file in files:
        pool.Add(file)
    kinds = message_factory.MessageFactory(pool).GetMessages([file.name for file in files])
    counts = collections.Counter(compare(name, kinds[name]) for name in sorted(kinds) for _ in range(VALUES))
    print(dict(counts), file=sys.stderr)
    assert min(counts["same"], counts["refused"]) > VALUES


main()
