"""Builds the stand-in of `runtime.h` for the torch of this Python, which must come from `pip install --no-deps torch`.

It goes into torch's folder of libraries, under the names of all of NVIDIA's libraries that torch needs.
"""

import collections
import re
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

NAME = "libstandin.so"
# How the names of NVIDIA's libraries and functions begin.
NVIDIA = "(?:cu|nv|nccl)"


def output_of(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def needed_libraries(libraries):
    return set(re.findall(rf"NEEDED.*\[(lib{NVIDIA}.*)\]", output_of("readelf", "--dynamic", *libraries)))


def needed_functions(libraries):
    """Each with its symbol version, which may be empty."""
    listing = output_of("nm", "--dynamic", "--undefined-only", *libraries)
    return set(re.findall(rf" U ((?:_Z\d+|_*){NVIDIA}\w+)(?:@(\S+))?", listing))


def stubs(functions):
    """They are weak, so the stand-in's own definitions replace them."""
    lines = [f"__attribute__((weak)) int {name}() {{ return standin_lacks(__func__); }}\n" for name in dict(functions)]
    return "int standin_lacks(const char *);\n" + "".join(lines)


def version_script(functions):
    by_version = collections.defaultdict(list)
    for name, version in functions:
        if version:
            by_version[version].append(name)
    return "".join(f"{version} {{ {'; '.join(names)}; }};\n" for version, names in by_version.items())


def build(functions, library):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "stubs.c").write_text(stubs(functions))
        Path(folder, "versions").write_text(version_script(functions))
        output_of("cc", "-c", "-fPIC", f"{folder}/stubs.c", "-o", f"{folder}/stubs.o")

        flags = ["-std=c++17", "-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC"]
        linking = f"-Wl,-soname={NAME},--version-script={folder}/versions"
        output_of("c++", *flags, linking, *Path(__file__).parent.glob("*.cpp"), f"{folder}/stubs.o", "-o", library)


def main():
    packages = Path(sysconfig.get_path("platlib"))
    folder = packages / "torch/lib"
    if (packages / "nvidia").exists() or not (folder / "libtorch_cuda.so").exists():
        sys.exit("the stand-in needs torch's build for CUDA without NVIDIA's packages: use pip install --no-deps torch")

    libraries = [it for it in folder.glob("*.so") if it.resolve().name != NAME]
    build(needed_functions(libraries), folder / NAME)
    for name in needed_libraries(libraries):
        (folder / name).unlink(missing_ok=True)
        (folder / name).symlink_to(NAME)


if __name__ == "__main__":
    main()
