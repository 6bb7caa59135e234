"""Prints, for each line of JSON, what Python's protobuf makes of it: the serialized message in hex and its JSON."""

import json
import sys

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

POOL = descriptor_pool.DescriptorPool()
with open(sys.argv[1], "rb") as schema:
    for file in descriptor_pb2.FileDescriptorSet.FromString(schema.read()).file:
        POOL.Add(file)
message_class = getattr(message_factory, "GetMessageClass", None) or message_factory.MessageFactory(POOL).GetPrototype
All = message_class(POOL.FindMessageTypeByName("kinds.All"))

with open(sys.argv[2], encoding="utf-8", newline="\n") as lines:
    for line in lines:
        try:
            message = json_format.Parse(line, All(), descriptor_pool=POOL)
            written = json_format.MessageToDict(message, descriptor_pool=POOL)
            print(message.SerializeToString().hex(), json.dumps(written))
        except json_format.ParseError as error:
            print("refused", ascii(str(error)))
