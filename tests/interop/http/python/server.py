"""Serves Mirror with grpcio. Prints its address, and ends with its input."""

import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
from schema import CODES, OPTIONS, Note

changed = threading.Condition()
hanging = 0


def count(step):
    global hanging
    with changed:
        hanging += step
        changed.notify_all()


def echoed(context):
    return [(key, value) for key, value in context.invocation_metadata() if key.startswith("echo")]


def act(note, context):
    if note.hang:
        over = threading.Event()
        count(1)
        if context.add_callback(over.set):
            over.wait()
        count(-1)
    if note.HasField("until_hanging"):
        with changed:
            changed.wait_for(lambda: hanging == note.until_hanging)
    if note.fail:
        context.abort(CODES[note.fail], note.payload.decode())
    return note


def echo(note, context):
    context.set_trailing_metadata(echoed(context))
    if note.gzip:
        context.set_compression(grpc.Compression.Gzip)
    return act(note, context)


def repeat(note, context):
    context.send_initial_metadata(echoed(context))
    yield from [Note(payload=note.payload)] * note.count
    act(note, context)


def chat(notes, context):
    return (act(note, context) for note in notes)


def join(notes, context):
    return Note(payload=b"".join(note.payload for note in chat(notes, context)))


codec = (Note.FromString, Note.SerializeToString)
methods = {
    "Echo": grpc.unary_unary_rpc_method_handler(echo, *codec),
    "Repeat": grpc.unary_stream_rpc_method_handler(repeat, *codec),
    "Join": grpc.stream_unary_rpc_method_handler(join, *codec),
    "Chat": grpc.stream_stream_rpc_method_handler(chat, *codec),
}
server = grpc.server(ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler("interop.Mirror", methods)], options=OPTIONS)
if "TLS_KEY" in os.environ:
    pair = (os.environ["TLS_KEY"].encode(), os.environ["TLS_CERT"].encode())
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
else:
    port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(f"127.0.0.1:{port}", flush=True)
sys.stdin.read()
os._exit(0)
