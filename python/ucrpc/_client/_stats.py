"""The counters of a channel."""

import dataclasses


@dataclasses.dataclass(frozen=True, slots=True)
class ChannelStats:
    """What a channel has done in this process until it was closed. A forked or unpickled channel starts at zero."""

    calls: int = 0
    """Calls that have started."""
    in_flight: int = 0
    """Attempts that wait for their answer now."""
    failed: int = 0
    """Calls that have failed, including streams that broke off. A call that its caller gives up does not count."""
    retries: int = 0
    """Attempts that followed a failed one."""
    hedges: int = 0
    """Second attempts that were sent while the first was slow."""
    budget_refused: int = 0
    """Retries and hedges that the retry budget did not allow."""
    connects: int = 0
    """Connections that were opened."""
    failed_connects: int = 0
    """Connections that could not be opened."""
