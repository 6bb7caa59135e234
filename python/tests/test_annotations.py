"""Annotations that name something which only the type checker sees."""

import sys

import pytest
from support import run_script

# From 3.14 on, Python defers annotations without the import.
DEFERRALS = ["from __future__ import annotations", *([""] if sys.version_info >= (3, 14) else [])]

PROGRAM = """
from typing import TYPE_CHECKING, TypedDict
import numpy, probe_rpc, pytest, ucrpc
if TYPE_CHECKING:
    from decimal import Decimal
    from ucrpc import Context

service, held = ucrpc.Service("test.Deferred", typed=False), numpy.zeros(2)

def place(by: Decimal) -> Decimal:
    return {"x": held}

@service.method(into=place)
def scale(x: numpy.ndarray, by: Decimal) -> Decimal:
    return x * by

class Probe(probe_rpc.ProbeBase):
    def echo(self, request: Decimal, cx: Context) -> Decimal:
        return request

with ucrpc.Server("tcp://127.0.0.1:0", service, Probe()) as server:
    assert ucrpc.Channel(server.address, timeout=60).bind(scale)(numpy.ones(2), 3).tolist() == [3, 3] and held.all()

class Price(TypedDict):
    amount: Decimal

def direct(x: Decimal) -> None: ...
def nested(x: Price) -> None: ...

for function in (direct, nested):
    with pytest.raises(TypeError, match="Decimal"):
        ucrpc.Service("test.Typed", typed=True).method(function)
"""


@pytest.mark.parametrize("deferral", DEFERRALS)
def test_only_a_typed_method_needs_its_annotations_at_run_time(deferral: str) -> None:
    run_script(deferral + PROGRAM)
