"""Messages from the descriptors in the file that SCHEMA names, so that nobody needs protoc."""

import os

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

OPTIONS = [("grpc.max_receive_message_length", 64 << 20), ("grpc.enable_http_proxy", 0)]
CODES = {code.value[0]: code for code in grpc.StatusCode}

POOL = descriptor_pool.DescriptorPool()
with open(os.environ["SCHEMA"], "rb") as schema:
    for file in descriptor_pb2.FileDescriptorSet.FromString(schema.read()).file:
        POOL.Add(file)

message = getattr(message_factory, "GetMessageClass", None) or message_factory.MessageFactory().GetPrototype
Note = message(POOL.FindMessageTypeByName("interop.Note"))
