name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  # The stages of "make test-all", including those that need root, in parallel jobs.
  complete:
    strategy:
      fail-fast: false
      matrix:
        stages:
          - lint types platforms unit simulation smoke pure slow
          - mistakes
          - scenarios
          - install golden cluster compatibility docs
          - processes
          - drill figures benchmarks compiled other-pythons
          - seeds all-seeds costs machine-costs outages
          - full-disks
          - machines aged-store
          - damage
          - kubernetes pod-scenarios
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: python:3.11-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0  # The tests take earlier releases from the history.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        if: contains(matrix.stages, 'kubernetes') || contains(matrix.stages, 'other-pythons')
      - uses: actions/setup-go@v6
        if: matrix.stages == 'processes'
        with:
          go-version: stable
          cache: false
      - run: .ci/run ${{ matrix.stages }}

  posix:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0  # The tests take earlier releases from the history.
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make demo PYTHON=python
      # The other stages need rocksdict, which has no wheel for Python 3.15.
      - if: matrix.python == '3.15'
        run: make test PYTHON=python STAGES="simulation smoke"
      - if: matrix.python != '3.15'
        run: make test PYTHON=python STAGES="unit slow simulation smoke"
      - if: matrix.python != '3.15'
        run: .venv/bin/python -m pytest -n 2 --dist loadfile -m "not long" --ignore tests/cluster/test_smoke.py tests/{cluster,conformance,compatibility,docs}

  # Nodes do not run on Windows, and the test suite needs them, so it has its own small suite.
  windows:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
    runs-on: windows-2022
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install --constraint constraints.txt ".[secure]" pytest pytest-timeout
      - run: python -m pytest --noconftest --timeout-method=thread tests/portable
