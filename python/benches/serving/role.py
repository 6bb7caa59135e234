"""A server or a client: `python -m serving.role serve|call JOB`. It ends when its standard input does."""

import importlib
import json
import os
import sys
import traceback

from wide.driver import on_each_line

from .job import Job

try:
    role, job = sys.argv[1], Job(**json.loads(sys.argv[2]))
    if role == "call":
        on_each_line(lambda: None)
    getattr(importlib.import_module(f".{job.module}", __package__), role)(job)
except Exception:
    traceback.print_exc()
    # The libraries' threads must not delay the exit.
    os._exit(1)
