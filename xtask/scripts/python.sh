#!/bin/sh
# python.sh build: lints the Python package, and installs its wheel, built without optimisation, in python/target/venv.
# python.sh test [ARGUMENT...]: runs pytest against that wheel, with the system's Python. CI's is the oldest that we support.
# python.sh newest-build: after build, installs that wheel in python/target/newest, with the latest libraries. The interpreter is
#   NEWEST_PYTHON, by default conda-forge's.
# python.sh newest [ARGUMENT...]: runs the tests there that depend most on the interpreter. With UCRPC_LONG=1, it runs all tests.
# python.sh oldest [ARGUMENT...]: runs the tests that depend most on NumPy and pyarrow with the oldest ones that the package allows.
# python.sh uvloop [ARGUMENT...]: runs the tests of asyncio again, with uvloop in all processes. With UCRPC_LONG=1, it runs all tests.
# python.sh free-threaded [ARGUMENT...]: after build, installs a wheel for free-threaded Python in python/target/free-threaded, and runs
#   the tests that need it. The interpreter is FREE_THREADED_PYTHON, by default conda-forge's.
# python.sh portable [ARGUMENT...]: after build, makes a wheel with the code for macOS, and runs the tests that need nothing of Linux.
# python.sh fuzz SECONDS: fuzzes its parsers for that long. A finding is a failure, and its input stays in python/target.
# python.sh torch: after build, installs that wheel in python/target/torch, and compiles the tests' device. torch is that of
#   TORCH_PYTHON, by default conda-forge's for CPUs. With one for CUDA, the tests take the host's GPUs.
# python.sh devices [ARGUMENT...]: runs the tests of tensors on a device there.
# python.sh sharded [ARGUMENT...]: runs the tests of python/examples/sharded there.
# python.sh dataloader [ARGUMENT...]: runs the programs of docs/dataloader.md there. It needs the example `files`, and a card.
# python.sh gateway [ARGUMENT...]: after build, runs the programs of docs/gateway.md. It needs etcd, and the example `gateway`.
# python.sh relay [ARGUMENT...]: after build, passes streams and a model through Python's relay. It needs a card.
# python.sh nixl-build: after build, installs that wheel and NIXL's in python/target/nixl.
# python.sh nixl [ARGUMENT...]: runs ucrpc and NIXL in one process there. It needs a card, and conda-forge's UCX 1.22.
# python.sh cuda-torch: after build, installs that wheel in python/target/cuda/VERSION with torch's builds for CUDA, and with
#   the stand-in of python/tests/cudart in place of NVIDIA's libraries. CUDA_TORCHES names other versions. Each takes 1.5 GB.
# python.sh cuda [ARGUMENT...]: runs the tests of devices and of the example there.
# python.sh models: sends tensors of torch and two real models through that wheel. It downloads several GB.
set -eu
cd "$(dirname "$0")/../../python"
unset CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER
out=$PWD/target
bin=$out/venv/bin
cuda_torches=${CUDA_TORCHES:-2.16.0}
export PYTHONDONTWRITEBYTECODE=1 RUFF_NO_CACHE=true MYPY_CACHE_DIR="$out/mypy"
pip_install() { "$bin/pip" install --quiet --disable-pip-version-check "$@"; }

install_cuda_torch() {
    python=$out/cuda/$1/bin/python
    python3 -m venv --without-pip "$out/cuda/$1"
    install_there() { "$bin/pip" --python "$python" install --quiet --disable-pip-version-check --no-compile "$@"; }
    install_there --no-deps "torch==$1"
    install_there --no-warn-conflicts --constraint tests/requirements.txt fastapi ml_dtypes msgspec protobuf pyarrow pytest \
        filelock fsspec jinja2 networkx setuptools sympy
    install_there --force-reinstall --no-deps "$out"/dist/*.whl
    "$python" tests/cudart/install.py
    # This also compiles the modules that every process imports.
    PYTHONDONTWRITEBYTECODE='' "$python" -c 'import torch._dynamo, torch.distributed.fsdp; torch.ones(1, device="cuda")'
}

action=$1
shift
case $action in
build)
    test -x "$bin/pip" || python3 -m venv "$out/venv"
    pip_install -r tests/requirements.txt
    "$bin/ruff" check .
    "$bin/ruff" format --check .
    rm -rf "$out/dist"
    # Clippy compiles this workspace's crates, because `cargo clippy` would go through all dependencies a second time.
    export RUSTC_WORKSPACE_WRAPPER="$PWD/../xtask/scripts/rustc-clippy.sh"
    "$bin/maturin" build --quiet --profile dev --features ucrpc/__card --interpreter "$bin/python" --out "$out/dist"
    pip_install --force-reinstall --no-deps "$out"/dist/*.whl
    # With the features of the whole workspace, the peers need no crate that the wheel has not built.
    cargo build --quiet --locked --workspace --bins --features ucrpc/__card
    mkdir -p "$out/generated"
    # Below tests/, the sources of the package do not hide the installed one.
    cd tests
    "$bin/python" -m ucrpc.gen probe.proto -o "$out/generated"
    (cd ../../benches/wide/proto && "$bin/python" -m ucrpc.gen wide.proto -o "$out/generated")
    "$bin/python" -m mypy.stubtest --allowlist stubtest-allowlist.txt --ignore-unused-allowlist ucrpc._native
    cd ..
    MYPYPATH=$out/generated "$bin/mypy" --strict ucrpc benches/wide benches/serving examples/sharded examples/beside_grpcio \
        tests/test_*.py tests/servers.py tests/support.py
    ;;
test)
    cd tests
    exec "$bin/pytest" --quiet --numprocesses=2 --dist=worksteal "$@"
    ;;
newest-build)
    bin=$out/newest/bin
    test -x "$bin/pip" || "${NEWEST_PYTHON:-../target/tools/python-newest/bin/python}" -m venv "$out/newest"
    pip_install --constraint tests/requirements.txt attrs fastapi gevent grpcio-tools hypothesis ml_dtypes msgspec opentelemetry-sdk \
        mypy protobuf pyarrow pytest-xdist types-protobuf uvloop
    pip_install --force-reinstall --no-deps "$out"/dist/*.whl
    ;;
newest)
    cd tests
    if [ -z "${UCRPC_LONG:-}" ]; then
        set -- test_annotations.py test_arrays.py test_handlers.py test_manual.py test_objects.py test_pydantic.py test_typed.py -k 'not tcp' "$@"
    fi
    exec "$out/newest/bin/python" -m pytest --quiet --numprocesses=2 --dist=worksteal "$@"
    ;;
oldest)
    floor=$(sed -n 's/.*"numpy>=\([0-9.]*\)".*/\1/p' pyproject.toml)
    test -d "$out/numpy-$floor" || pip_install --no-compile --no-deps --target "$out/numpy-$floor" "numpy==$floor"
    arrow=$(sed -n 's/.*needs pyarrow \([0-9]*\) or newer.*/\1/p' ucrpc/_arrays/_arrow.py)
    test -d "$out/pyarrow-$arrow" || pip_install --no-compile --no-deps --target "$out/pyarrow-$arrow" "pyarrow==$arrow"
    cd tests
    PYTHONPATH=$out/numpy-$floor:$out/pyarrow-$arrow exec "$bin/pytest" --quiet --numprocesses=2 --dist=worksteal \
        test_arrays.py test_arrow.py test_right_values.py test_typed.py -k 'not shm and not ucx and not unix' "$@"
    ;;
uvloop)
    cd tests
    UCRPC_UVLOOP=1 PYTHONPATH=$PWD/on_uvloop exec "$bin/pytest" --quiet --numprocesses=2 --dist=worksteal "$@"
    ;;
free-threaded)
    python=$out/free-threaded/bin/python
    "${FREE_THREADED_PYTHON:-../target/tools/free-threaded/bin/python}" -m venv --clear "$out/free-threaded"
    # The stable ABI does not cover this interpreter, so PyO3 and the module are built again.
    "$bin/maturin" build --quiet --profile dev --features ucrpc/__card --interpreter "$python" --out "$out/free-threaded/dist"
    bin=$out/free-threaded/bin
    pip_install --constraint tests/requirements.txt "$out"/free-threaded/dist/*.whl pytest
    cd tests
    exec "$python" -m pytest --quiet --noconftest free_threaded.py "$@"
    ;;
portable)
    rm -rf "$out/portable/dist" "$out/portable/site"
    # The core is outside this workspace, so the wrapper of portable.sh would not reach it.
    CARGO_TARGET_DIR=$out/portable RUSTFLAGS='--cfg ucrpc_portable' \
        "$bin/maturin" build --quiet --profile dev --interpreter "$bin/python" --out "$out/portable/dist"
    pip_install --no-deps --target "$out/portable/site" "$out"/portable/dist/*.whl
    cd tests
    UCRPC_PORTABLE=1 PYTHONPATH=$out/portable/site exec "$bin/pytest" --quiet --numprocesses=2 --dist=worksteal \
        -m 'not linux' -k 'not shm and not ucx' "$@"
    ;;
torch)
    bin=$out/torch/bin
    "${TORCH_PYTHON:-../target/tools/torch-2.13/bin/python}" -m venv --clear "$out/torch"
    # Unlike --system-site-packages, this also finds a torch that is in another venv.
    "${TORCH_PYTHON:-../target/tools/torch-2.13/bin/python}" -c 'import site; print(*site.getsitepackages(), sep="\n")' \
        >"$("$bin/python" -c 'import site; print(site.getsitepackages()[0])')/torch.pth"
    pip_install --ignore-installed --no-deps "$out"/dist/*.whl
    pip_install --constraint tests/requirements.txt fastapi ml_dtypes msgspec protobuf pyarrow pytest pytest-xdist
    "$bin/python" tests/accelerator.py
    ;;
devices)
    cd tests
    exec "$out/torch/bin/python" -m pytest --quiet --numprocesses=2 --dist=worksteal device_tensors.py "$@"
    ;;
sharded)
    cd tests
    PYTHONPATH=$PWD/../examples/sharded exec "$out/torch/bin/python" -m pytest --quiet sharded_example.py "$@"
    ;;
dataloader)
    cd tests
    exec "$out/torch/bin/python" -m pytest --quiet dataloader_page.py "$@"
    ;;
gateway)
    cd tests
    exec "$bin/pytest" --quiet gateway_page.py "$@"
    ;;
relay)
    cd tests
    exec "$bin/pytest" --quiet relay_on_card.py "$@"
    ;;
nixl-build)
    python3 -m venv --clear --without-pip "$out/nixl"
    install_there() { "$bin/pip" --python "$out/nixl/bin/python" install --quiet --disable-pip-version-check --no-compile "$@"; }
    install_there --constraint tests/requirements.txt "$out"/dist/*.whl pytest
    libraries=$(sh ../xtask/scripts/nixl.sh)
    install_there --no-deps "$libraries"/../wheels/*.whl
    ;;
nixl)
    cd tests
    SYSTEM_UCX=$(realpath ../../target/tools/ucx-1.22/lib) exec "$out/nixl/bin/python" -m pytest --quiet --noconftest beside_nixl.py "$@"
    ;;
cuda-torch)
    for version in $cuda_torches; do
        install_cuda_torch "$version"
    done
    ;;
cuda)
    cd tests
    for version in $cuda_torches; do
        echo "torch $version"
        # The stand-in has no NCCL.
        PYTHONPATH=$PWD/../examples/sharded "$out/cuda/$version/bin/python" -m pytest --quiet \
            device_tensors.py cuda_rules.py sharded_example.py \
            --deselect tests/sharded_example.py::test_workers_follow_fsdp2_until_a_rank_dies "$@"
    done
    ;;
fuzz)
    pip_install atheris
    mkdir -p "$out/fuzz"
    cd tests
    "$bin/python" parsers.py "$out/fuzz" corpus -max_total_time="$1" -artifact_prefix="$out/fuzz-" 2>"$out/fuzz.log" ||
        { cat "$out/fuzz.log"; exit 1; }
    grep 'DONE *cov: [1-9]' "$out/fuzz.log"
    ;;
models)
    pip_install huggingface_hub onnxruntime safetensors "tokenizers<1" torch transformers uvicorn
    cd tests
    exec "$bin/pytest" --quiet torch_tensors.py models.py trainer.py
    ;;
*)
    echo "use build, test, newest-build, newest, oldest, uvloop, free-threaded, portable, torch, devices, sharded, dataloader, gateway, nixl-build, nixl, cuda-torch, cuda, fuzz or models" >&2
    exit 2
    ;;
esac
