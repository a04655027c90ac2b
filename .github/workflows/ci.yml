name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }} # A later push has another CI_BASE.

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The search for secrets reads every commit.
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: 1.27.x # go.mod names the oldest patch release.
          check-latest: true
      - uses: mamba-org/setup-micromamba@v2 # It provides Podman, Compose and Helm.
      - uses: ./.github/actions/install-citus
        with:
          postgres: "17"
          citus: "14.0"
      - name: Run the tests, the linters, the demo, and if necessary a rollout and the Compose test
        env:
          # A release and the nightly workflow have no base, so they run everything.
          CI_BASE: ${{ github.event.pull_request.base.sha || github.ref_type == 'branch' && github.event.before || 'none' }}
        # Several tests and the rollout need root. Git trusts the checkout, because sudo sets SUDO_UID to its owner.
        run: sudo --preserve-env=MATRIARCH_PG_BIN,CI_BASE env "PATH=$PATH" .ci/run
      - name: Check Go and the dependencies for known vulnerabilities
        run: sudo env "PATH=$PATH" make vuln
