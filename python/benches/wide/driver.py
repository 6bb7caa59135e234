"""The conversation with the driver, over the standard input and output."""

import json
import os
import sys
import threading
import time
from collections.abc import Callable


def say(value: object) -> None:
    print(json.dumps(value), flush=True)


def announce(address: str) -> None:
    """Tells the driver where this server listens, and from then on answers its questions for the CPU time."""
    say([address.rpartition("://")[2]])
    on_each_line(lambda: say(time.process_time()))


def on_each_line(answer: Callable[[], None]) -> None:
    """Calls `answer` on a new thread for each line from the driver, and ends the process after the last."""

    def listen() -> None:
        for _ in sys.stdin:
            answer()
        os._exit(0)

    threading.Thread(target=listen).start()


def wait_for_the_end() -> None:
    """Blocks until the thread of `on_each_line` ends the process."""
    threading.Event().wait()
