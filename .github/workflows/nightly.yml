name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# A test that the runner cannot run fails.
env:
  MESHSTORE_MAY_SKIP: none

# The tests run as root, because most end-to-end tests create network namespaces.
jobs:
  long-runs:
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cache: slow
      - run: sudo --preserve-env env "PATH=$PATH" make test-long SHARD=${{ matrix.shard }}/${{ strategy.job-total }}

  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      # The previous release is built from its commit.
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cache: slow
      - run: sudo --preserve-env env "PATH=$PATH" make test-upgrade

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cache: fuzz
      - run: make fuzz FUZZ_SECONDS=300

  # See the job of the same name in ci.yml for the runner.
  kubernetes:
    if: vars.KUBERNETES_RUNNER != ''
    strategy:
      fail-fast: false
      matrix:
        suite: [behaviours, conformance, scale]
    runs-on: ${{ vars.KUBERNETES_RUNNER }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          persist-credentials: false
      - run: make test-kubernetes SUITE=${{ matrix.suite }} LONG=1
