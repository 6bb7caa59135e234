#!/bin/bash
# Builds tests for aarch64, and runs a short form of them in emulation, with UCX. A step of `cargo xtask test`.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD/target/aarch64

# UCX and what it needs, unpacked and not installed. Debian's tools think that this is another machine.
if [ ! -e "$root/unpacked" ]; then
    rm -rf "$root"
    mkdir -p "$root"/{lists,archives}/partial
    : >"$root/status"
    apt=(apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Dir::State::lists="$root/lists"
        -o Dir::State::status="$root/status" -o Dir::Cache::archives="$root/archives" -o Dir::Cache::pkgcache=
        -o Dir::Cache::srcpkgcache= -o APT::Sandbox::User=root)
    "${apt[@]}" update
    "${apt[@]}" install --download-only -y --no-install-recommends libucx0 libgcc-s1
    for package in "$root"/archives/*.deb; do dpkg -x "$package" "$root"; done
    rm -rf "$root"/{lists,archives}
    touch "$root/unpacked"
fi

export CARGO_BUILD_TARGET=aarch64-unknown-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
cargo test --locked --no-run -p ucrpc-ucx-sys -p ucrpc-proto -p ucrpc-transport -p contract-alone --lib --test load --bench contract-alone \
    2>&1 | tee "$root/log"

# The tests start themselves, so the kernel must know programs for aarch64. Only these processes see that. On several CPUs, QEMU
# breaks sequentially consistent atomics, and wake-ups are lost.
# shellcheck disable=SC2016
run=(taskset -c 0 unshare --user --map-root-user --mount bash -euc '
    mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    printf %s ":aarch64:M::\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00:\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff:/usr/bin/qemu-aarch64-static:F" \
        >/proc/sys/fs/binfmt_misc/register
    exec "$@"' bash)
export QEMU_LD_PREFIX=$root QEMU_SET_ENV=LD_LIBRARY_PATH=$root/usr/lib/aarch64-linux-gnu
export PROPTEST_CASES=8 RUST_BACKTRACE=0
emulate() { # PROGRAM ARGUMENT...
    "${run[@]}" "$PWD/$(sed -n "s/.*Executable .* (\(.*\/$1-.*\))/\1/p" "$root/log")" "${@:2}" | tee "$root/result"
    grep -q '^test result: ok. [1-9]' "$root/result"
}
emulate ucx_sys
emulate load

# Left out is what repeats a step thousands of times, and what has deadlines for a real processor. The contract covers the loop.
slow=(driver:: ucx::tests ::models:: two_connections_lose wait:: _under_load shm::tests::processes tcp::tests::edges never_split_a_frame
    records_with_almost_no_data with_a_closed_window)
# The emulator needs mappings of its own, and these take all.
slow+=(with_the_last_mappings cannot_be_unmapped)
# It passes on only the first four bytes of TCP_INFO.
slow+=(only_a_count_that_the_kernel_has_filled)
emulate ucrpc_proto "${slow[@]/#/--skip=}"
emulate ucrpc_transport "${slow[@]/#/--skip=}"

promises() { # BACKEND CASE...
    local case
    for case in "${@:2}"; do
        emulate contract_alone --exact "$1/$case"
    done
}
for backend in tcp shm ucx-posix; do
    promises $backend frames_come_back_unchanged bodies_in_many_pieces_arrive_whole bodies_go_into_the_applications_buffers \
        both_sides_can_close_at_once bytes_can_follow_the_end_of_the_other_direction
done
for backend in mem unix tls auto-shm ucx-tcp ucx-sysv; do promises $backend frames_come_back_unchanged; done
