name: Install PostgreSQL and Citus
description: Installs both from their makers' repositories, and selects them for the tests.

inputs:
  postgres: { required: true, description: The major version of PostgreSQL. }
  citus: { required: true, description: "The version of Citus, or stand-in for none." }

runs:
  using: composite
  steps:
    - shell: bash
      env:
        POSTGRES: ${{ inputs.postgres }}
        CITUS: ${{ inputs.citus }}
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
        echo "MATRIARCH_PG_BIN=/usr/lib/postgresql/$POSTGRES/bin" >>"$GITHUB_ENV"
