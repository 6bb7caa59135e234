"""Prints the public API of the installed package. `sh xtask/scripts/python.sh api` writes `tests/api/python.txt`.

Annotations are left out, because their text depends on the versions of Python and NumPy.
"""

import inspect
import typing
from collections.abc import Iterator
from typing import Any

import ucrpc
from ucrpc import generated

_PROTOCOLS = {f"__{name}__" for name in ("call", "iter", "next", "aiter", "anext", "enter", "exit", "aenter", "aexit")}
_USED_BY_GENERATED_CODE = {"_call", "_upload", "_download", "_exchange", "_not_implemented"}


def _function(path: str, function: Any) -> str:
    parameters = [it.replace(annotation=it.empty) for it in inspect.signature(function).parameters.values()]
    return f"{'async ' if inspect.iscoroutinefunction(function) else ''}def {path}{inspect.Signature(parameters)}"


def _class(path: str, kind: type) -> Iterator[str]:
    bases = [it.__name__ for it in kind.__mro__[1:-1] if it.__name__ in ucrpc.__all__ or it.__module__ == "builtins"]
    yield f"class {path}({', '.join(bases)})"
    if not typing.is_typeddict(kind):
        yield _function(path, kind)

    ours = [it for it in kind.__mro__ if it.__module__.startswith("ucrpc")]
    names = {name for it in ours for name in (*vars(it), *inspect.get_annotations(it))}
    names.update(name for name in _PROTOCOLS if name in dir(kind))
    special = _PROTOCOLS | _USED_BY_GENERATED_CODE if kind.__module__ == generated.__name__ else _PROTOCOLS
    for name in sorted(names):
        if name in special or not name.startswith("_"):
            yield from _item(f"{path}.{name}", getattr(kind, name, None))


def _item(path: str, item: Any) -> Iterator[str]:
    if inspect.isclass(item):
        yield from _class(path, item)
    elif inspect.isroutine(item):
        yield _function(path, item)
    else:
        yield path


def lines() -> Iterator[str]:
    yield from _item("ucrpc.__version__", ucrpc.__version__)
    for module in (ucrpc, generated):
        for name in sorted(module.__all__):
            yield from _item(f"{module.__name__}.{name}", getattr(module, name))


if __name__ == "__main__":
    print(*lines(), sep="\n")
