"""Calls the server at SERVER with grpcio. tests/grpc/grpcio.rs runs each class."""

import os
import queue
import sys
import threading
import unittest
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait

import grpc
from google.protobuf import descriptor_pool
from grpc import StatusCode
from schema import CODES, OPTIONS, POOL, Note, message

if os.environ["SERVER"].startswith("ipv4:"):
    PAUSES = [(f"grpc.{which}_reconnect_backoff_ms", 100) for which in ("initial", "max")]
    channel = grpc.insecure_channel(os.environ["SERVER"], [*OPTIONS, *PAUSES, ("grpc.lb_policy_name", "round_robin")])
elif "TLS_CA" in os.environ:
    pems = [os.environ[name].encode() for name in ("TLS_CA", "TLS_KEY", "TLS_CERT")]
    channel = grpc.secure_channel(os.environ["SERVER"], grpc.ssl_channel_credentials(*pems), OPTIONS)
else:
    channel = grpc.insecure_channel(os.environ["SERVER"], OPTIONS)


def stub(kind, service, name, pool=POOL):
    """A method, and the class of its request."""
    method = pool.FindServiceByName(service).methods_by_name[name]
    request, response = message(method.input_type), message(method.output_type)
    return getattr(channel, kind)(f"/{service}/{name}", request.SerializeToString, response.FromString), request


echo, _ = stub("unary_unary", "interop.Mirror", "Echo")
repeat, _ = stub("unary_stream", "interop.Mirror", "Repeat")
join, _ = stub("stream_unary", "interop.Mirror", "Join")
chat, _ = stub("stream_stream", "interop.Mirror", "Chat")
check, Health = stub("unary_unary", "grpc.health.v1.Health", "Check")
watch, _ = stub("unary_stream", "grpc.health.v1.Health", "Watch")
HELLO = Note(payload=b"hello")


class Case(unittest.TestCase):
    def fails(self, code, call, *args, **options):
        with self.assertRaises(grpc.RpcError) as caught:
            call(*args, **options)
        self.assertEqual(caught.exception.code(), code, caught.exception)
        return caught.exception


class Calls(Case):
    def test_every_kind_of_call(self):
        self.assertEqual(echo(HELLO), HELLO)
        self.assertEqual(echo(Note()), Note())
        for count in (0, 1, 300):
            self.assertEqual(list(repeat(Note(payload=b"hello", count=count))), [HELLO] * count)
            self.assertEqual(join(iter([HELLO] * count)).payload, b"hello" * count)
        requests = queue.Queue()
        replies = chat(iter(requests.get, None))
        for turn in range(5):
            requests.put(Note(count=turn))
            self.assertEqual(next(replies).count, turn)
        requests.put(None)
        self.assertEqual(list(replies), [])

    def test_every_status_code(self):
        text = "100 % \u00fcbel\n\U0001f980"
        for number in range(1, 17):
            note = Note(fail=number, payload=text.encode(), count=1)
            self.assertEqual(self.fails(CODES[number], echo, note).details(), text)
            notes = repeat(note)
            self.assertEqual(next(notes).payload, note.payload)
            self.assertEqual(self.fails(CODES[number], next, notes).details(), text)
        long = self.fails(StatusCode.NOT_FOUND, echo, Note(fail=5, payload="\u00fc".encode() * 50_000))
        self.assertEqual(long.details(), "\u00fc" * (4096 // 6))
        self.fails(StatusCode.UNIMPLEMENTED, channel.unary_unary("/interop.Mirror/Nothing"), b"")

    def test_deadline(self):
        self.fails(StatusCode.DEADLINE_EXCEEDED, echo, Note(hang=True), timeout=0.1)
        echo(Note(until_hanging=0))

    def test_cancel(self):
        note = Note(hang=True)
        calls = [echo.future(note), repeat(note), join.future(iter([note])), chat(iter([note]))]
        echo(Note(until_hanging=4))
        self.assertTrue(all(call.cancel() for call in calls))
        echo(Note(until_hanging=0))

    def test_gzip(self):
        for size in (1000, 1 << 20):
            note = Note(payload=b"a" * size, gzip=True)
            self.assertTrue(echo(note, compression=grpc.Compression.Gzip) == note)
            self.assertTrue(list(chat(iter([note] * 2), compression=grpc.Compression.Gzip)) == [note] * 2)
        self.fails(StatusCode.UNIMPLEMENTED, echo, Note(payload=b"a" * 1000), compression=grpc.Compression.Deflate)

    def test_metadata(self):
        sent = [("echo", "one"), ("echo", "two"), ("echo-bin", bytes(range(256)))]
        _, call = echo.with_call(HELLO, metadata=sent)
        self.assertEqual([tuple(entry) for entry in call.initial_metadata()], sent)
        error = self.fails(StatusCode.NOT_FOUND, echo, Note(fail=5), metadata=sent)
        self.assertEqual(dict(error.trailing_metadata()), {**dict(sent), "x-bd-error-code": "2"})

    def test_a_long_error_with_details_keeps_its_code(self):
        for _ in range(30):
            self.fails(StatusCode.NOT_FOUND, echo, Note(fail=5, payload=b"x" * 4500), metadata=[("echo-bin", b"x" * 4500)])

    def test_trailers(self):
        sent = [("trail-bin", b"\x0a\x0b")]
        _, unary = echo.with_call(HELLO, metadata=sent)
        replies = chat(iter([HELLO]), metadata=sent)
        self.assertEqual(list(replies), [HELLO])
        for call in (unary, replies):
            self.assertEqual((list(call.initial_metadata()), [tuple(entry) for entry in call.trailing_metadata()]), ([], sent))

    def test_a_key_that_grpc_forbids_is_left_out(self):
        ask = channel.unary_unary("/example.EchoService/Ask")
        for key, expected in ((b"a+b", {}), (b"a_b", {"a_b": "a"})):
            _, call = ask.with_call(b"\x0a\x07key " + key)
            self.assertEqual(dict(call.initial_metadata()), expected)

    def test_long_metadata_fails_its_call_alone(self):
        requests = queue.Queue()
        replies = chat(iter(requests.get, None))
        for size in (17_000, 160_000):
            self.fails(StatusCode.RESOURCE_EXHAUSTED, echo, HELLO, metadata=[("long", "a" * size)])
        requests.put(HELLO)
        requests.put(None)
        self.assertEqual(list(replies), [HELLO])

    def test_large_messages(self):
        for size in (4 << 20, 64 << 20):
            note = Note(payload=os.urandom(size - 5))
            self.assertEqual(note.ByteSize(), size)
            self.assertTrue(echo(note) == note)
        error = self.fails(StatusCode.RESOURCE_EXHAUSTED, echo, Note(payload=bytes((64 << 20) - 4)))
        self.assertIn("max_message", error.details())

    def test_health(self):
        self.assertEqual([check(Health(service=name)).status for name in ("", "interop.Mirror")], [1, 1])
        self.fails(StatusCode.NOT_FOUND, check, Health(service="nobody"))
        self.assertEqual(next(watch(Health(service="nobody"))).status, 3)

    def test_reflection_is_enough_to_call(self):
        for version in ("v1", "v1alpha"):
            info, Question = stub("stream_stream", f"grpc.reflection.{version}.ServerReflection", "ServerReflectionInfo")
            (listed,) = info(iter([Question(list_services="")]))
            names = [service.name for service in listed.list_services_response.service]
            self.assertEqual(names, ["example.EchoService", "grpc.health.v1.Health", "interop.Mirror"])
            pool = descriptor_pool.DescriptorPool()
            for answer in info(Question(file_containing_symbol=name) for name in names):
                for file in reversed(answer.file_descriptor_response.file_descriptor_proto):
                    pool.AddSerializedFile(file)
            call, Text = stub("unary_unary", names[0], "Echo", pool)
            self.assertEqual(call(Text(message="found")).message, "found")
            call, Request = stub("unary_unary", names[1], "Check", pool)
            self.assertEqual(str(call(Request())).strip(), "status: SERVING")
            call, Request = stub("unary_unary", names[1], "List", pool)
            states = {name: state.status for name, state in call(Request()).statuses.items()}
            self.assertEqual(states, dict.fromkeys(["", *names], 1))


class Stop(Case):
    def test_a_server_that_stops_under_load(self):
        """Prints how many calls have succeeded."""

        def load(_):
            done = []
            self.fails(StatusCode.UNAVAILABLE, done.extend, (echo(HELLO) for _ in range(1_000_000)))
            return len(done)

        states, requests = watch(Health()), queue.Queue()
        replies = chat(iter(requests.get, None))
        requests.put(HELLO)
        self.assertEqual((next(states).status, next(replies)), (1, HELLO))
        with ThreadPoolExecutor(4) as threads:
            done = sum(threads.map(load, range(4)))
        self.assertEqual(next(states).status, 2)
        requests.put(HELLO)
        requests.put(None)
        self.assertEqual(list(replies), [HELLO])
        print(done + 1)


class Rolling(Case):
    def test_no_call_fails_until_the_input_ends(self):
        reading = threading.Thread(target=sys.stdin.read, daemon=True)
        reading.start()
        failed = threading.Event()

        def load():
            while reading.is_alive() and not failed.is_set():
                self.assertEqual(echo(HELLO), HELLO)

        with ThreadPoolExecutor(4) as threads:
            callers = [threads.submit(load) for _ in range(4)]
            wait(callers, return_when=FIRST_COMPLETED)
            failed.set()
        for caller in callers:
            caller.result()


class Idle(Case):
    def test_a_call_for_each_line_of_input(self):
        while True:
            print(echo(HELLO).payload, flush=True)
            if not sys.stdin.readline():
                break


unittest.main()
