# Each job runs a group of .ci/run, so that every check can be repeated on a developer's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    # .ci/run installs Debian's packages. Some tests mount file systems and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 90
    strategy:
      fail-fast: false
      # Each change gets the proof. All groups run once a week and on request, each on its own runner.
      matrix:
        name: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '["proof"]'
          || '["proof", "learners", "clients", "gateway", "faults", "builds", "operations", "deployment", "deep",
          "seeds", "lab-runs", "endurance"]') }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The test of upgrades builds the previous release from its commit.
          fetch-depth: 0
          persist-credentials: false
      - name: Let git use the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Keeps the compiled dependencies until a lock file or the toolchain changes.
      - uses: Swatinem/rust-cache@v2
        with:
          # All groups use the same build of the dependencies.
          shared-key: linux
          save-if: ${{ matrix.name == 'proof' }}
          workspaces: |
            . -> target
            tools/lab -> ../../target/lab
            bench -> ../target/bench
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run ${{ matrix.name }}

  macos:
    name: macOS
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/run macos demo
