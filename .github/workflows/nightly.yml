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
          go-version: 1.26.x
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
        include: # These are the oldest and the newest supported PostgreSQL.
          - { postgres: "14", citus: "12.1" }
          - { postgres: "18", citus: "14.0" }
          - { postgres: "19", citus: stand-in } # This version is not supported until the job passes.
    env:
      MATRIARCH_PG_BIN: /usr/lib/postgresql/${{ matrix.postgres }}/bin
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: 1.26.x # go.mod names the oldest patch release.
          check-latest: true
      - name: Install PostgreSQL and Citus from their makers' repositories
        env:
          POSTGRES: ${{ matrix.postgres }}
          CITUS: ${{ matrix.citus }}
          REPOSITORY: https://packagecloud.io/citusdata/community
          KEY: /etc/apt/keyrings/citus.asc
        run: |
          sudo apt-get purge -y '~i~n^postgresql-[0-9]' # Some tests use the newest installed server.
          sudo /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
          echo "create_main_cluster = false" | sudo tee -a /etc/postgresql-common/createcluster.conf
          sudo curl -fsSL -o "$KEY" "$REPOSITORY/gpgkey"
          echo "deb [signed-by=$KEY] $REPOSITORY/ubuntu/ noble main" | sudo tee /etc/apt/sources.list.d/citus.list
          sudo apt-get update
          sudo apt-get install -y "postgresql-$POSTGRES" "postgresql-server-dev-$POSTGRES"
          [ "$CITUS" = stand-in ] || sudo apt-get install -y "postgresql-$POSTGRES-citus-$CITUS"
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
            .cache/test-*.json
            .cache/_artifacts
            chaos-out
            soak-out
