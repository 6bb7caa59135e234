"""`python -m ucrpc.gen`: its code runs, and satisfies a strict type checker."""

import subprocess
import sys
from pathlib import Path

import pytest
from support import run

SHOP = (
    r"""
syntax = "proto3";
package shop.v1;
import "google/protobuf/empty.proto";
import "google/protobuf/timestamp.proto";
import "common/money.proto";

// Ends with a quote and has a backslash: \N "
service Shop {
  /* Has """
    + '"""'
    + r""" inside,
     and two lines. */
  rpc GetHTTPOrder(Order) returns (Order);
  rpc Close(google.protobuf.Empty) returns (common.Order);
  rpc Import(stream Order.Line) returns (stream Order.Line);
}
service Idle {}
enum Color { RED = 0; None = 1; }
message ShopClient {}
message Order {
  message Line { string str = 1; bytes bytes = 2; int32 int = 3; }
  enum State { NEW = 0; PAID = 1; }
  repeated Line lines = 1;
  map<string, common.Money> prices = 2;
  map<int32, string> names = 3;
  State state = 4;
  repeated Color colors = 5;
  google.protobuf.Timestamp created_at = 6;
  optional bool self = 7;
  string from = 8;
  oneof payment { string card = 9; double cash = 10; }
}
"""
)

MONEY = 'syntax = "proto2"; package common; message Money { required int64 cents = 1; } message Order {}'

PROGRAM = """
from collections.abc import AsyncIterator
from google.protobuf.empty_pb2 import Empty
import ucrpc
from pkg.shop_rpc import Color, Money, ShopServiceBase, ShopServiceClient, common_Order, shop_v1_Order as Order

class Shop(ShopServiceBase):
    def get_http_order(self, order: Order, cx: ucrpc.Context) -> Order:
        return order
    async def close_(self, request: Empty, cx: ucrpc.Context) -> common_Order:
        return common_Order()
    async def import_(self, lines: AsyncIterator[Order.Line], cx: ucrpc.Context) -> AsyncIterator[Order.Line]:
        async for line in lines:
            yield line

order = Order(lines=[Order.Line(str="a")], prices={"a": Money(cents=5)}, state=Order.State.PAID, colors=[Color.RED])
with ucrpc.Server("mem://shop", Shop()) as server, ShopServiceClient(server.address, timeout=60) as shop:
    reply = shop.get_http_order(order).message
    shop.close_(Empty())
    print(reply.prices["a"].cents + reply.created_at.seconds, [it.str for it in shop.import_(reply.lines)])
    print(Order.State.Name(reply.state), reply.state == Order.PAID)

def mistakes() -> None:
    shop.get_http_order(Empty())  # type: ignore[arg-type]
    shop.get_http_order(order, timout=1)  # type: ignore[call-arg]
    Order(card=1)  # type: ignore[arg-type]
    reply.absent  # type: ignore[attr-defined]
"""


def test_a_schema_with_imports_and_awkward_names(tmp_path: Path) -> None:
    for name, text in {
        "shop.proto": SHOP,
        "common/money.proto": MONEY,
        "pkg/__init__.py": "",
        "use.py": PROGRAM,
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    run(sys.executable, "-m", "ucrpc.gen", "shop.proto", "-o", "pkg", cwd=tmp_path)
    assert run(sys.executable, "-W", "error", "use.py", cwd=tmp_path).stdout == "5 ['a']\nPAID True\n"
    run(sys.executable, "-m", "mypy", "--strict", "use.py", cwd=tmp_path)


def test_two_modules_may_have_the_same_file(tmp_path: Path) -> None:
    (tmp_path / "money.proto").write_text(MONEY)
    for name in ("a.py", "b.py"):
        run(sys.executable, "-m", "ucrpc.gen", "money.proto", "-o", name, cwd=tmp_path)
    run(sys.executable, "-c", "import a, b; assert a.Money is b.Money", cwd=tmp_path)


DETAILS = """
package shop;
import "google/protobuf/descriptor.proto";
extend google.protobuf.FieldOptions { string unit_name = 50001; }
enum Kind { FP32 = 0; FP16 = 1; }
message M {
  message N { int32 a_b = 1 [json_name = "aB"]; int32 c_d = 2 [json_name = "other", (unit_name) = "s"]; }
  map<string, N> by_name = 1;
}
service S {
\t/* é */ rpc A(M) returns (M) {} rpc B(M) returns (stream M);
  rpc C(M)
    returns (M) { };
  rpc D(M) returns (M) { option deprecated = true; }
}
"""


@pytest.mark.parametrize("head", ['syntax = "proto3";', 'edition = "2023";'])
def test_a_module_lives_next_to_that_of_protoc(head: str, tmp_path: Path) -> None:
    (tmp_path / "a.proto").write_text(head + DETAILS, encoding="utf-8")
    run(sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_out=.", "a.proto", cwd=tmp_path)
    run(sys.executable, "-m", "ucrpc.gen", "a.proto", cwd=tmp_path)
    for first, second in (("a_rpc", "a_pb2"), ("a_pb2", "a_rpc")):
        program = [
            f"import pickle, {first}",
            f"assert pickle.loads(pickle.dumps({first}.M.N(a_b=1))).a_b == 1",
            f"import {second}",
            "assert a_rpc.M is a_pb2.M and a_rpc.FP16 == a_pb2.FP16",
        ]
        run(sys.executable, "-W", "error", "-c", "\n".join(program), cwd=tmp_path)


def test_mistakes_name_the_file_and_the_line(tmp_path: Path) -> None:
    (tmp_path / "bad.proto").write_text('syntax = "proto3";\nmessage A { Absent a = 1; }')
    for name, text in {"bad.proto": "bad.proto:2:", "gone.proto": "there is no file"}.items():
        command = [sys.executable, "-m", "ucrpc.gen", name]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 1 and text in done.stderr and "Traceback" not in done.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["bad.proto"]


@pytest.mark.parametrize(
    ("text", "check"),
    [
        (b'syntax = "proto3";\n// \xb1\xed\nmessage M { string name = 1; }', "m.M(name='a')"),
        (b'\xef\xbb\xbfsyntax = "proto3";\r\nmessage M { string name = 1; }', "m.M(name='a')"),
        (b"message M { optional double most = 1 [default = 1.7976931348623157e308]; }", "m.M().most > 1e308"),
        (b'syntax = "proto3"; message M { string host_name = 1; string hostname = 2; }', "m.M(hostname='a')"),
        (
            b'edition = "2024"; import option "google/protobuf/cpp_features.proto";'
            b"message M { string name = 1 [features.(pb.cpp).string_type = VIEW]; }",
            "m.M(name='a')",
        ),
    ],
)
def test_files_that_protoc_takes_give_modules_that_can_be_imported(text: bytes, check: str, tmp_path: Path) -> None:
    (tmp_path / "api").mkdir()
    (tmp_path / "elsewhere.proto").write_bytes(text)
    (tmp_path / "api/a.proto").symlink_to(tmp_path / "elsewhere.proto")
    run(sys.executable, "-m", "ucrpc.gen", "-Iapi", "a.proto", cwd=tmp_path)
    run(sys.executable, "-c", f"import a_rpc as m; assert {check}", cwd=tmp_path / "api")


VOLUMES = """
syntax = "proto2";
package v;
message Range { required uint64 offset = 1; }
message Write { repeated Range ranges = 1; }
service Volumes { rpc Echo(Write) returns (Write); }
"""

WITHOUT_OFFSET = r"""
import pytest, ucrpc, volumes_rpc as v

class Volumes(v.VolumesBase):
    def echo(self, request, cx):
        return request

with ucrpc.Server("tcp://127.0.0.1:0", Volumes()) as server:
    channel = ucrpc.Channel(server.address)
    assert channel.call("v.Volumes/Echo", b"\x0a\x02\x08\x00").message == b"\x0a\x02\x08\x00"
    with pytest.raises(ucrpc.RpcError, match=r"required field ranges\[0\].offset is missing") as refused:
        channel.call("v.Volumes/Echo", b"\x0a\x00")
    assert refused.value.code == 1003

lax = ucrpc.Service("v.Volumes")

@lax.raw
def Echo(message, cx):
    return b"\x0a\x00"

with ucrpc.Server("tcp://127.0.0.1:0", lax) as server:
    with pytest.raises(ucrpc.RpcError, match=r"required field ranges\[0\].offset is missing") as refused:
        v.VolumesClient(server.address).echo(v.Write())
    assert refused.value.code == 2002
"""


def test_a_missing_required_field_fails_a_request_and_a_response(tmp_path: Path) -> None:
    (tmp_path / "volumes.proto").write_text(VOLUMES)
    run(sys.executable, "-m", "ucrpc.gen", "volumes.proto", cwd=tmp_path)
    run(sys.executable, "-c", WITHOUT_OFFSET, cwd=tmp_path)


def test_a_file_of_protobufs_folder_that_its_package_lacks_is_embedded(tmp_path: Path) -> None:
    (tmp_path / "google/protobuf").mkdir(parents=True)
    (tmp_path / "google/protobuf/extra.proto").write_text('syntax = "proto3"; message M { string name = 1; }')
    run(sys.executable, "-m", "ucrpc.gen", "-I.", "google/protobuf/extra.proto", "-o", "extra_rpc.py", cwd=tmp_path)
    run(sys.executable, "-c", "import extra_rpc; assert extra_rpc.M(name='a').name == 'a'", cwd=tmp_path)


def test_a_module_that_would_repeat_a_write_is_refused(tmp_path: Path) -> None:
    method = "rpc Put(Key) returns (Key) { option idempotency_level = IDEMPOTENT; }"
    (tmp_path / "old.proto").write_text(f'syntax = "proto3"; message Key {{}} service Store {{ {method} }}')
    run(sys.executable, "-m", "ucrpc.gen", "old.proto", cwd=tmp_path)
    run(sys.executable, "-c", "import old_rpc", cwd=tmp_path)

    module = tmp_path / "old_rpc.py"
    module.write_text(module.read_text().replace("Key, Key)", "Key, Key, repeatable=True)"))
    done = subprocess.run([sys.executable, module], capture_output=True, text=True, check=False)
    assert "ImportError: this module would repeat Store/Put" in done.stderr
