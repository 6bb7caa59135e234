"""A stream for a parameter that is annotated as `Iterable`."""

from typing import Any, TypeVar

from .._core._errors import Internal
from ._requests import Requests

T_co = TypeVar("T_co", covariant=True)


class OnePass(Requests[T_co]):
    """A local caller may pass a list, which a second loop reads again. Here it would find nothing, so it raises."""

    def __init__(self, requests: Requests[T_co], name: str):
        vars(self).update(vars(requests))
        self._name = name
        # The views of `with_attachments` share this list.
        self._unused = [True]

    def _begin(self) -> Any:
        if not self._unused:
            raise Internal(
                f"the handler reads the stream {self._name!r} twice: annotate it as list, or as Iterator if the "
                "second loop should continue the first"
            )
        self._unused.clear()
        iterator = Requests.__new__(Requests)
        vars(iterator).update(vars(self))
        return iterator

    __iter__ = __aiter__ = _begin
