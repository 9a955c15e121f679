name: Speed

# The stages of "make test-speed". Their verdict depends on the machine, so they do not hold up a
# pull request or a release.
on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  timed:
    strategy:
      fail-fast: false
      matrix:
        stages:
          - timed-cluster timed-drill
          - timed-kubernetes
          - soak
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: python:3.11-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.stages == 'timed-kubernetes'
      - run: .ci/run ${{ matrix.stages }}
