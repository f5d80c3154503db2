# Each job runs some steps of .ci/run, so that every check can be repeated on a developer's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    # .ci/run installs Debian's packages. Some tests mount file systems and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lint
            steps: scripts lint measurements
          - name: tests
            steps: test hostile-input root-faults outside
          - name: slow tests
            steps: slow slow-searches smoke course python
          - name: docs and console
            steps: tour examples page languages security alert-rules kvmon
          - name: laboratory
            steps: lab site lab-page exercises
          - name: gateway
            steps: redis
          - name: searches
            steps: mutants models schedules simulations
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
          key: ${{ matrix.name }}
          workspaces: |
            . -> target
            tools/lab -> ../../target/lab
      - if: matrix.name == 'lint' || matrix.name == 'laboratory' || matrix.name == 'gateway'
        uses: mamba-org/setup-micromamba@v2
      - run: .ci/run ${{ matrix.steps }}

  macos:
    name: macOS
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/run macos demo
