"""The options of channels, and their form for the native module."""

import dataclasses
from collections.abc import Callable, Sequence
from typing import Literal, TypedDict

from .._core import _metadata
from .._native import Tls
from .._payload._options import MAX_MESSAGE
from ._interceptors import ClientInterceptor


class ChannelOptions(TypedDict, total=False):
    """The keyword arguments of channels and of generated clients. Times are in seconds.

    `timeout`: Limits calls that have no timeout of their own, and the wait until a stream is open. Default: 5. `None`
      is no limit.

    `idle_timeout`: Seconds for which the reader of a stream waits for one item, unless its call has this option. By
      default there is no limit.

    `tls`: Connects with TLS, and never without.

    `credentials`: What a server with an authenticator gets on each new connection. Beyond loopback, they need `tls` or
      `trust_network`. A function is called before each call, on the caller's thread, so it should return a cached
      token. A background thread also calls it each second while calls run or streams are open. When the token changes,
      later calls use new connections, and running ones outlive the former token if both prove the same identity.
      A call keeps its token while it waits, so return the next one at least one timeout before the former expires.

    `metadata`: Sent with every call. A call's own entries replace those with the same key.

    `interceptors`: Functions that enclose each call, with the first one outermost. `ClientCall` describes them.

    `trust_network`: Lets credentials travel without TLS to any address.

    `require_rdma`: Keeps all calls off TCP. They wait for RDMA or shared memory, or fail with the reason. By default,
      the variable `UCRPC_REQUIRE` decides.

    `balance`: How the server for a call is chosen. Default: "p2c" for a cluster, and "rr" for a list of addresses.

    `attempts`: Attempts in total, including the first. Default: 4.

    `retry`: By default, only calls that cannot have run are repeated. "retryable" repeats them after every
      `Unavailable`.

    `hedge`: Sends a second request for a repeatable call if there is no answer after this time.

    `wait_for_ready`: Calls wait until their deadline while the server cannot be reached. By default they fail at once.

    `outage_timeout`: Calls wait for so many seconds while the server's host cannot be reached, within their own timeout
      and at most 600. Allow twice the longest outage. By default, calls fail after 2.3 s, or about 3 s on `tcp://`, and
      streams alone wait for 30 s. `docs/outages.md` has the rules.

    `max_streams`: Limits the open streams of each connection. Further ones fail with `ResourceExhausted`. The other
      side has this limit too. Default: 10,000.

    `max_message`: Limits a message together with its arrays, in bytes. Default: 1 GiB. Only methods of a `Service` pass
      2 GiB. A message above its receiver's limit fails with `ResourceExhausted`. Above its sender's, a request fails
      with `InvalidArgument`, and a response with `Internal`. The numbers in such an error may include 64 KiB for
      metadata. A value above 1 GiB raises the receive quota of this channel or server to 8 GiB, as `docs/limits.md`
      defines it.
    """

    timeout: float | None
    idle_timeout: float | None
    tls: Tls | None
    credentials: bytes | Callable[[], bytes] | None
    metadata: _metadata.Metadata | None
    interceptors: Sequence[ClientInterceptor]
    trust_network: bool
    require_rdma: bool | None
    balance: Literal["p2c", "rr", "random", "c_murmurhash", "c_md5", "c_ketama"] | None
    attempts: int
    retry: Literal["not_started", "retryable"]
    hedge: float | None
    wait_for_ready: bool
    outage_timeout: float | None
    max_message: int
    max_streams: int | None


@dataclasses.dataclass(frozen=True)
class ChannelSettings:
    addresses: list[str]
    timeout: float | None = 5.0
    idle_timeout: float | None = None
    tls: Tls | None = None
    credentials: bytes | None = dataclasses.field(default=None, repr=False)
    balance: str | None = None
    attempts: int = 4
    retry: str = "not_started"
    hedge: float | None = None
    wait_for_ready: bool = False
    max_message: int = MAX_MESSAGE
    outage_timeout: float | None = None
    trust_network: bool = False
    require_rdma: bool | None = None
    max_streams: int | None = None
