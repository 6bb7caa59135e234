"""The servers of a cluster: how a channel describes them, and how one joins."""

import atexit
import dataclasses
from typing import Any, Literal, Self

from .. import _native
from .._core import _logging


@dataclasses.dataclass(frozen=True, slots=True)
class ServerInfo:
    """A server in the list of a channel, as `Channel.servers` has found it."""

    address: str
    """The option `server` of a call takes this."""
    tags: list[str]
    """The tag of each entry with this address, such as "w=5 zone=b". Entries without a tag add nothing."""
    state: Literal["open", "down", "connecting", "leaving", "idle"]
    """The state of the channel's connection. "idle" says that no call has needed one yet."""
    is_ejected: bool
    """True if the balancer passes the server over after repeated failures."""
    transport: str | None
    """What the connection runs over, while it is open."""
    why: str
    """For people: why the connection is not open, is passed over, or is on TCP. It may be empty."""


def to_servers(listed: list[dict[str, Any]]) -> list[ServerInfo]:
    return [ServerInfo(**fields) for fields in listed]


class Registration:
    """A server's entry in etcd, which `register` has made. It stays until it is closed or the program ends."""

    def __init__(self, native: _native.Registration):
        self._native = native
        atexit.register(native.close)

    def close(self) -> None:
        """Removes the entry, and waits until etcd has answered, or for a few seconds. In a forked child, it stays."""
        self._native.close()
        atexit.unregister(self._native.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def register(name: str, address: str, *, lease: float = 10) -> Registration:
    """Enters a server under a name such as "etcd://etcd1:2379/services/llm", and blocks until etcd has it.

    `address` is where clients reach the server, and may be followed by a tag, as in "10.0.0.7:8000 zone=b". Close the
    result before the server, so that new calls go elsewhere. A thread that needs no GIL renews the entry, also after an
    outage of etcd. If the process dies, etcd removes the entry after `lease` seconds.

    Raises `OSError` if the entry cannot be made: the name or the address has a mistake, or no host of etcd takes it.
    """
    _logging.forward()
    return Registration(_native.Registration(name, address, lease))
