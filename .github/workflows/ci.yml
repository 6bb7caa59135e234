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
  # What a newcomer runs: no root and no UCX, with the oldest and the newest Rust that builds the tests.
  default:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      matrix:
        rust: ["1.88", stable]
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install ${{ matrix.rust }} --profile minimal
      - run: cargo +${{ matrix.rust }} xtask test

  # The suites need Linux, so this runs the README's program, the tool and a call in Python.
  macos:
    runs-on: macos-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: rustup toolchain install stable --profile minimal
      - run: sh xtask/scripts/on-macos.sh

  # Both tiers, on the system and with the compiler that the lints and the API list are written for.
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # `rest` has the steps that do not fit into the time of .ci/run.
        part: [main, rest]
    container:
      image: rust:1.95-bookworm
      # Network namespaces need this.
      options: --privileged --shm-size=4g
    steps:
      - uses: actions/checkout@v4
        with:
          # The released commits are built from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - if: matrix.part == 'main'
        uses: actions/cache@v4
        with:
          path: ~/.cache/ucrpc
          key: released-${{ hashFiles('tests/released/commits', 'tests/two_process/released/program.rs', 'xtask/scripts/*released.sh') }}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - if: matrix.part == 'rest'
        run: |
          apt-get update
          cargo xtask test --ci docs features instructions tunnel
          cargo xtask test msrv macos portable portable-py
      - if: matrix.part == 'main' && github.event_name != 'schedule'
        run: .ci/run
      - if: matrix.part == 'main' && github.event_name == 'schedule'
        run: |
          apt-get update
          rustup toolchain install nightly --profile minimal --component miri,rust-src
          cargo xtask test --all
