"""The package's subpackages have one order, and its imports have no cycle."""

import ast
import graphlib
import importlib.util
from collections.abc import Iterator
from pathlib import Path

import pytest

import ucrpc

# Each may import only those before it. The other modules at the top, and the two commands, come after them all.
LAYERS = ["_native", "_core", "_arrays", "_gpu", "_codec", "_payload", "_server", "_client"]
MAX_TOP_MODULES = 6


def read_sources() -> dict[str, str]:
    """The text of each module, by names such as "ucrpc._core._errors" and "ucrpc._core.__init__"."""
    root = Path(ucrpc.__file__).parent
    sources = {".".join(it.relative_to(root.parent).with_suffix("").parts): it.read_text() for it in root.rglob("*.py")}
    return sources | {"ucrpc._native": ""}


def names_imported(module: str, source: str) -> Iterator[str]:
    """Also finds the imports inside functions, those for the type checker, and those of `import_module`."""
    package = module.rpartition(".")[0]
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names):
                yield from (it.name for it in names)
            case ast.ImportFrom(name, names, level):
                base = importlib.util.resolve_name("." * level + (name or ""), package)
                yield from (f"{base}.{it.name}" for it in names)
            case ast.Call(function, [ast.Constant(str(name)), *_]):
                if ast.unparse(function).endswith(("import_module", "__import__")):
                    yield importlib.util.resolve_name(name, package)


def module_of(name: str, sources: dict[str, str]) -> str:
    while not (found := {name, f"{name}.__init__"} & sources.keys()):
        name = name.rpartition(".")[0]
    return found.pop()


def rank(module: str) -> int:
    layer = module.split(".")[1]
    return LAYERS.index(layer) if layer in LAYERS else len(LAYERS)


def faults(sources: dict[str, str]) -> Iterator[str]:
    graph = {}
    for module, source in sources.items():
        names = list(names_imported(module, source))
        graph[module] = {module_of(it, sources) for it in names if it.partition(".")[0] == "ucrpc"}
        yield from (f"{module} imports upwards: {it}" for it in graph[module] if rank(it) > rank(module))

        _, layer, *inner = module.split(".")
        if inner and layer not in (*LAYERS, "gen", "gpucheck"):
            yield f"{module} is in no known layer"
        if inner == ["__init__"] and (names or not ast.get_docstring(ast.parse(source))):
            yield f"{module} must have a docstring and no imports"

    if sum(it.count(".") == 1 for it in sources) > MAX_TOP_MODULES:
        yield "the top of the package has too many modules"
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        yield f"these modules form a cycle: {error.args[1]}"


def test_each_subpackage_imports_only_those_below_it() -> None:
    sources = read_sources()
    assert {f"ucrpc.{it}.__init__" for it in LAYERS[1:]} <= sources.keys()
    assert list(faults(sources)) == []


@pytest.mark.parametrize(
    ("module", "addition", "fault"),
    [
        ("_server._handler", "from .._client._stats import ChannelStats", "upwards"),
        ("_core._logging", "def late():\n    from .. import _lazy", "upwards"),
        ("_core._errno", "def late():\n    import ucrpc", "upwards"),
        ("_gpu._pinned", "def late():\n    importlib.import_module('ucrpc._codec._json')", "upwards"),
        ("_core._errno", "def late():\n    from . import _errors", "cycle"),
        ("_core.__init__", "import numpy", "no imports"),
        ("_extra._module", "", "no known layer"),
        ("_extra", "", "too many"),
    ],
)
def test_a_planted_fault_is_found(module: str, addition: str, fault: str) -> None:
    sources = read_sources()
    sources[f"ucrpc.{module}"] = sources.get(f"ucrpc.{module}", "") + addition
    assert any(fault in it for it in faults(sources))
