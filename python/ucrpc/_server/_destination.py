"""The `into` of a method, which lets a server receive into its own arrays."""

import dataclasses
import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, TypeAlias

from .. import _native
from .._arrays._layout import Malformed
from .._codec import _json
from .._codec._arguments import Signature
from .._codec._decorators import signature_of
from .._core import _sans_io
from .._core._errors import InvalidArgument, bad_request
from .._core._sans_io import Steps
from .._gpu import _staging
from .._payload._incoming import Incoming
from .._payload._ownership import Owner
from .._payload._targets import by_path, to_targets
from ._call import ServerCall, check_alive
from ._gate import Gate
from ._runners import Runner

Chooser: TypeAlias = Callable[..., Mapping[str, Any] | Awaitable[Mapping[str, Any]]]


@dataclasses.dataclass(frozen=True)
class Into:
    """The options of `Service.method` whose names end in `into`."""

    choose: Chooser
    is_exact: bool
    may_be_partial: bool


class Destination:
    def __init__(self, path: str, into: Into, method: Callable[..., Any], signature: Signature):
        choose = into.choose
        if not callable(choose):
            raise TypeError('into must be a function, such as lambda: {"state": model.state_dict()}')

        known = signature_of(method).parameters
        wanted = signature_of(choose).parameters.values()
        for it in wanted:
            if it.name not in known and it.default is it.empty:
                raise TypeError(f"into takes {it.name!r}, which is no parameter of its method")

        self._owner = Owner(path)
        self.may_be_partial = into.may_be_partial
        self._path = path
        self.gate: Gate | None = None
        """For a load: the gate of all servers that have this method."""
        self._choose = choose
        self._signature = signature
        self._is_exact = into.is_exact
        self._defaults = {it.name: known[it.name].default for it in wanted if it.name in known}

    async def receive_whole(self, call: ServerCall, runner: Runner) -> None:
        """Copies the arrays of a request that has arrived in one message to their places."""
        try:
            request = Incoming.of_request(call.request)
            await self.place(request, call, runner, _at_once)
            await (runner.transfer if request.device else _at_once)(request.read())
        except Malformed as error:
            raise bad_request(str(error)) from None
        call.set_arrays(request.arrays)
        self.begin_handler(call)

    def begin_handler(self, call: ServerCall) -> None:
        """Notes that the call has received all its arrays."""
        if call.permit is not None:
            call.permit.end_writing()
        if call.claim is not None:
            self._owner.begin_handler(call.claim, call.request, call.until_end())

    async def place(
        self, request: Incoming, call: ServerCall, runner: Runner, run: Callable[[Steps[Any]], Awaitable[Any]]
    ) -> None:
        """Chooses the memory, and waits until the call owns it. All that can be checked is checked before that."""
        call.count(request.message, self._signature.object_size)
        arguments, references, late = await run(self._read_arguments(request))

        # The call may have waited in an interceptor, and `into` may take an engine out of service.
        check_alive(call.request)
        chosen = self._choose(**{name: arguments.get(name, default) for name, default in self._defaults.items()})
        if inspect.isawaitable(chosen):
            chosen = await runner.resolve(chosen, call.request)
        if not isinstance(chosen, Mapping):
            raise TypeError(f"into must return a dictionary with names of parameters, not {type(chosen).__name__}")

        targets = to_targets(by_path(chosen))
        try:
            request.place(targets, "request", late)
        except ValueError as error:
            raise InvalidArgument(f"the server's {error}") from None

        if self._is_exact:
            self._check_exactly(request, {name: it for name, it in references.items() if name in chosen})

        permit = call.permit
        if not targets and permit is not None:
            await permit.acquire(is_load=False)
        if targets:
            call.claim = await self._claim(targets, call, runner)
            call.request.note_claim(call.claim.id)
            await runner.acquire(call.claim, call.request, self._owner)
            if targets.are_shared_with_device:
                await runner.transfer(_staging.wait_for_readers(targets, call.check_awaited))
                check_alive(call.request)

        if permit is not None:
            permit.poisoned.check_load(self._path, targets.arrays.values())
        call.written = list(targets.arrays.values())
        call.has_written = bool(targets)
        # A task or a traceback may keep the context, and must not keep the program's memory.
        call.until_end().callback(call.written.clear)

    async def _claim(self, targets: _native.Spans, call: ServerCall, runner: Runner) -> _native.Claim:
        """Takes the call's permit, and then a claim.

        A load holds neither while it waits for the other. The memory's owner may be calling this server, and a running
        handler may need that memory.
        """
        while True:
            if (permit := call.permit) is not None:
                await permit.acquire(is_load=not self.may_be_partial)
            claim = _native.Claim(targets, call.request.claim)
            call.until_end().callback(claim.release)
            if permit is None or not permit.is_load or not claim.is_waiting:
                return claim

            permit.leave()
            await runner.acquire(claim, call.request, self._owner)
            claim.release()

    def settle(self, call: ServerCall, has_succeeded: bool) -> None:
        """Notes the end of a call, which must still own its memory."""
        if (permit := call.permit) is None:
            return
        if call.written and has_succeeded:
            # Without parameters, `into` means the same arrays each time, even if it makes new memory for them.
            permit.poisoned.repair(self._path, call.written, is_complete=not self._defaults)
        elif call.written and not self.may_be_partial:
            permit.poisoned.add(self._path, call.written)
        permit.end_load()

    def _read_arguments(self, request: Incoming) -> Steps[tuple[dict[str, Any], dict[str, set[str]], Any]]:
        """Returns those that `into` takes or that have no arrays, and the names of each argument's arrays.

        The third result has the other arguments as they were parsed, or is `None` if they lack some of the arrays.
        """
        parsed = _json.parse(request.message)
        self._signature.check_names(parsed)
        references = {name: _native.names_in(value) for name, value in parsed.items()}
        early = [name for name in parsed if name in self._defaults or not references[name]]
        needed = {array for name in early for array in references[name]}
        yield from request.read_until(needed)

        values = _json.resolve([parsed.pop(name) for name in early], request.arrays, self._signature.max_repeated)
        arguments = dict(zip(early, values, strict=True))
        self._signature.apply_annotations(arguments, request.message)
        return arguments, references, None if needed else parsed

    def _check_exactly(self, request: Incoming, references: dict[str, set[str]]) -> None:
        """Each of these arguments must fit its annotation with the targets in place of its arrays."""
        placed = request.placed
        parsed = _json.parse(request.message)
        for name, arrays in references.items():
            if others := arrays - placed.keys():
                text = f"the server's into has no place for {len(others)} of the arrays in {name!r}"
                raise InvalidArgument(text + _example(parsed[name], others))
            [plain] = _json.resolve([parsed[name]], placed, self._signature.max_repeated)
            self._signature.check_form(name, plain)


async def _at_once(steps: Steps[Any]) -> Any:
    return _sans_io.run(steps)


def _example(argument: Any, names: set[str]) -> str:
    """Names a key with one of these arrays. Their own names on the wire would tell the reader nothing."""
    for key, member in argument.items() if isinstance(argument, dict) else ():
        if _native.names_in(member) & names:
            return f", such as {key!r:.200}"
    return ""


def gate_for(destinations: Iterable[Destination | None]) -> Gate | None:
    """The gate of a server with these methods, or `None` if none is a load. Servers with a common load share it."""
    loads = [it for it in destinations if it is not None and not it.may_be_partial]
    gates = {it.gate for it in loads if it.gate is not None}
    if len(gates) > 1:
        raise ValueError("these services have had their loads on different servers: make new Service objects")

    gate = gates.pop() if gates else Gate() if loads else None
    for it in loads:
        it.gate = gate
    return gate
