name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  # It publishes nothing. "Making a release" in CONTRIBUTING.md has the commands for that.
  dist:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup default 1.100
      - run: cargo xtask dist
        env:
          UCRPC_TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v7
        with:
          name: ucrpc-${{ github.ref_name }}-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error
