name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: true

jobs:
  # What a newcomer runs: no root and no UCX, with the Rust that we require and with the newest.
  default:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      matrix:
        rust: ["1.100", stable]
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install ${{ matrix.rust }} --profile minimal
      - run: cargo +${{ matrix.rust }} xtask test

  # The suites need Linux, so this runs the README's program, the tool and a call in Python.
  macos:
    runs-on: macos-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - run: rustup default 1.100
      - run: sh xtask/scripts/on-macos.sh

  # Both tiers, on the system and with the compiler that the lints are written for.
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # `rest` has the steps that do not fit into the time of .ci/run.
        part: [main, rest]
    container:
      image: rust:1.100-bookworm
      # Network namespaces need this.
      options: --privileged --shm-size=4g
    steps:
      - uses: actions/checkout@v7
        with:
          # The last release is built from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: |
          rustup component add clippy rustfmt rust-src
          rustup target add aarch64-apple-darwin aarch64-unknown-linux-gnu x86_64-pc-windows-msvc
      - if: matrix.part == 'rest'
        run: |
          apt-get update
          cargo xtask test --ci features instructions swap optimized fuzz tunnel
          cargo xtask test packages elsewhere portable portable-py
      - if: matrix.part == 'main' && github.event_name != 'schedule'
        run: .ci/run
      - if: matrix.part == 'main' && github.event_name == 'schedule'
        run: |
          apt-get update
          rustup toolchain install nightly --profile minimal --component miri,rust-src
          cargo xtask test --all
