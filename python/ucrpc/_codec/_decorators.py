"""Finds the coroutine function or the generator behind a decorator.

A server must know a handler's kind before it calls it, and `__wrapped__` alone does not tell. A wrapper may return the
coroutine, as one for logging does, or consume it, as one with `asyncio.run` does. Only its source shows which.
"""

import ast
import inspect
import sys
from collections.abc import Callable
from typing import Any


def is_async(function: Callable[..., Any]) -> bool:
    if inspect.iscoroutinefunction(type(function).__call__):
        return True
    function = _unwrap(function)
    return inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)


def is_generator(function: Callable[..., Any]) -> bool:
    function = _unwrap(function)
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _unwrap(function: Any) -> Any:
    return inspect.unwrap(function, stop=lambda wrapper: not _is_plain(wrapper) or not _passes_result_on(wrapper))


def _is_plain(function: Any) -> bool:
    others = (inspect.iscoroutinefunction, inspect.isasyncgenfunction, inspect.isgeneratorfunction)
    return not any(is_other(function) for is_other in others)


def _passes_result_on(wrapper: Any) -> bool:
    """Returns true if each `return` has a call of the wrapped function, or a variable that only such calls set."""
    try:
        source = inspect.getsource(wrapper.__code__)
        nodes = list(ast.walk(ast.parse(f"if True:\n{source}" if source[0].isspace() else source)))
        closure = inspect.getclosurevars(wrapper).nonlocals
    except (AttributeError, OSError, SyntaxError, TypeError, ValueError):
        return False

    def is_call(node: ast.AST | None) -> bool:
        return isinstance(node, ast.Call) and closure.get(ast.unparse(node.func)) is wrapper.__wrapped__

    results = {target for it in nodes if isinstance(it, ast.Assign) and is_call(it.value) for target in it.targets}
    stores = [it for it in nodes if isinstance(it, ast.Name) and isinstance(it.ctx, ast.Store)]
    variables = {it.id for it in stores} - {it.id for it in stores if it not in results}

    returned = [it.value for it in nodes if isinstance(it, ast.Return)]
    return bool(returned) and all(is_call(it) or (isinstance(it, ast.Name) and it.id in variables) for it in returned)


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """`inspect.signature`, also for a function whose annotations name something that only the type checker sees."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=annotationlib.Format.FORWARDREF
        )
    return inspect.signature(function, follow_wrapped=follow_wrapped)
