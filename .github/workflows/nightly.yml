name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash # This turns on pipefail.

jobs:
  ci:
    name: CI with the rollout and the Compose test
    uses: ./.github/workflows/ci.yml

  model:
    name: Protocol model
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check the model of the failover protocol
        run: make model COMMITS=2

  vuln:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: 1.27.x
          check-latest: true
      - run: make vuln

  test-full:
    name: PostgreSQL ${{ matrix.postgres }}, Citus ${{ matrix.citus }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    continue-on-error: ${{ matrix.postgres == '19' }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { postgres: "14", citus: stand-in } # No tested Citus supports this version.
          - { postgres: "15", citus: "13.2" }
          - { postgres: "18", citus: "14.0" }
          - { postgres: "19", citus: stand-in } # This version is not supported until the job passes.
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # A test builds the previous release.
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: 1.27.x # go.mod names the oldest patch release.
          check-latest: true
      - uses: mamba-org/setup-micromamba@v2 # It provides the old PostgreSQL of the major upgrades.
      - uses: ./.github/actions/install-citus
        with:
          postgres: ${{ matrix.postgres }}
          citus: ${{ matrix.citus }}
      - name: Run every Go test
        run: sudo --preserve-env=MATRIARCH_PG_BIN env "PATH=$PATH" make test-full
      - name: Run the randomized tests
        if: ${{ !cancelled() }}
        run: sudo --preserve-env=MATRIARCH_PG_BIN env "PATH=$PATH" make soak
      - name: Reproduce the published incidents
        if: ${{ !cancelled() }}
        run: sudo --preserve-env=MATRIARCH_PG_BIN env "PATH=$PATH" make chaos SCENARIO=all
      - name: Make the logs readable
        if: failure()
        run: sudo chown -R "$USER" .
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: results-postgresql-${{ matrix.postgres }}
          include-hidden-files: true
          path: |
            .cache/test-run
            chaos-out
            soak-out
