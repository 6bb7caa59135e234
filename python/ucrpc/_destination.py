"""The `into` of a method, which lets a server receive into its own arrays."""

import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeAlias

from . import _json
from ._arguments import Signature
from ._errors import InvalidArgument
from ._pieces import Incoming
from ._steps import Steps
from ._targets import to_targets

Chooser: TypeAlias = Callable[..., Mapping[str, Any]]


class Destination:
    def __init__(self, choose: Chooser, method: Callable[..., Any], signature: Signature):
        if not callable(choose) or inspect.iscoroutinefunction(choose):
            raise TypeError('into must be a plain function, such as lambda: {"state": model.state_dict()}')

        known = inspect.signature(method).parameters
        wanted = inspect.signature(choose).parameters.values()
        for it in wanted:
            if it.name not in known and it.default is it.empty:
                raise TypeError(f"into takes {it.name!r}, which is no parameter of its method")

        self._choose = choose
        self._signature = signature
        self._defaults = {it.name: known[it.name].default for it in wanted if it.name in known}

    def place(self, request: Incoming) -> Steps[None]:
        """Chooses the memory. All that can be checked without the other arrays is checked before that is written."""
        parsed = _json.parse(request.message)
        self._signature.check_names(parsed)
        references = {name: _json.names_in(value) for name, value in parsed.items()}
        early = [name for name in parsed if name in self._defaults or not references[name]]
        yield from request.read_until({array for name in early for array in references[name]})

        values = _json.resolve([parsed[name] for name in early], request.arrays, self._signature.max_repeated)
        arguments = dict(zip(early, values, strict=True))
        self._signature.apply_annotations(arguments)

        chosen = self._choose(**{name: arguments.get(name, default) for name, default in self._defaults.items()})
        if not isinstance(chosen, Mapping):
            raise TypeError(f"into must return a dictionary with names of parameters, not {type(chosen).__name__}")

        targets = to_targets(dict(_by_path(chosen, "")))
        try:
            request.place(targets, "request")
        except ValueError as error:
            raise InvalidArgument(f"the server's {error}") from None


def _by_path(container: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    for key, member in container.items() if isinstance(container, Mapping) else enumerate(container):
        if isinstance(member, Mapping | list | tuple):
            yield from _by_path(member, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", member
