"""Finds the UCX in an installed wheel of NIXL, without importing NIXL or torch."""

import contextlib
import re
from importlib.machinery import PathFinder
from pathlib import Path

from .. import _native

# NIXL has one package for each kind of GPU driver, and prefers them in this order.
_BUILDS = ("nixl_cu13", "nixl_cu12", "nixl_rocm")


def offer_ucx() -> None:
    """Lets the native library take NIXL's UCX if the system has none with verbs."""
    if folder := ucx_folder():
        _native.fall_back_to_ucx(str(folder))


def ucx_folder() -> Path | None:
    """The libraries of the build that NIXL would take. NIXL later shares our UCX, so its modules must suit the GPU."""
    installed = {name: package.with_name(f"{name}.libs") for name in _BUILDS if (package := _folder_of(name))}
    if not installed:
        return None
    preferred = [*_builds_for_torch(), *_BUILDS]
    return next(installed[name] for name in preferred if name in installed)


def _folder_of(package: str) -> Path | None:
    spec = PathFinder.find_spec(package)
    return Path(spec.origin).parent if spec and spec.origin else None


def _builds_for_torch() -> list[str]:
    torch, version = _folder_of("torch"), ""
    with contextlib.suppress(OSError):
        version = (torch / "version.py").read_text(errors="replace") if torch else ""
    if cuda := re.search(r"""^cuda\b.*= *['"](\d+)""", version, re.MULTILINE):
        return [f"nixl_cu{cuda[1]}"]
    return ["nixl_rocm"] if re.search(r"""^hip\b.*= *['"]""", version, re.MULTILINE) else []
