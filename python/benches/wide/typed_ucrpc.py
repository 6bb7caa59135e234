"""The typed service over ucrpc."""

import ucrpc

from .driver import announce, wait_for_the_end
from .job import Job
from .timing import measure
from .typed_callers import caller
from .typed_service import interface, method_name

SERVICE = "wide.Functions"


def serve(job: Job) -> None:
    with ucrpc.Server("auto://127.0.0.1:0", ucrpc.Service.of(interface(job)(), SERVICE)) as server:
        announce(server.address)
        wait_for_the_end()


def call(job: Job) -> None:
    channel = ucrpc.Channel(f"auto://{job.targets[0]}")
    channel.connect()
    measure([caller(job, getattr(channel.proxy(interface(job), SERVICE), method_name(job)))], job.seconds)
