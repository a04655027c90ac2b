# A Citus cluster of three coordinators and two worker groups of two. See README.md in this directory.
name: matriarch

x-container: &container
  image: localhost/matriarch:local
  platform: ${PLATFORM:-linux/amd64} # Citus' image exists only for this platform.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30m # A switchover and a clean shutdown wait for checkpoints, which can take long.
  shm_size: 1gb # Parallel queries need more than the default of 64 MB.
  tmpfs: ["/tmp:mode=1777"]
  depends_on:
    secrets: {condition: service_completed_successfully}
  healthcheck:
    test: [CMD, matriarch, container, check-ready]
    interval: 2s
    timeout: 10s
    start_period: 5m

x-environment: &environment
  MATRIARCH_PEERS: coord-1 coord-2 coord-3 work1-1 work1-2 work2-1 work2-2
  MATRIARCH_CLUSTER_SECRET_FILE: /etc/matriarch/secrets/cluster-secret
  MATRIARCH_APP_USER: app
  MATRIARCH_APP_PASSWORD_FILE: /etc/matriarch/secrets/app-password
  MATRIARCH_MIGRATION_USER: migrator
  MATRIARCH_MIGRATION_PASSWORD_FILE: /etc/matriarch/secrets/migration-password
  MATRIARCH_CLIENT_NAMES: gateway localhost 127.0.0.1
  MATRIARCH_LOG_FORMAT: text
  MATRIARCH_DECLARATION_FILE: /etc/matriarch/config/declaration.yaml
  PGBACKREST_CONFIG: /etc/matriarch/config/pgbackrest.conf

x-coordinator-environment: &coordinator-environment
  <<: *environment
  MATRIARCH_GROUP: "0"
  MATRIARCH_CA_COPY_FILE: /etc/matriarch/ca/ca.crt

x-ca-volume: &ca ca:/etc/matriarch/ca
x-secrets-volume: &secrets secrets:/etc/matriarch/secrets:ro
x-config-volume: &config ${CONFIG_DIR:-./config}:/etc/matriarch/config:ro,z
x-backup-volume: &backup backup:/backup

services:
  # This service builds the image, generates the secrets at the first start, and exits.
  secrets:
    <<: *container
    build: {context: ../.., dockerfile: deploy/container/Dockerfile, args: [BASE_IMAGE, EXTRA_PACKAGES]}
    command: [container, create-secrets, /etc/matriarch/secrets]
    volumes: ["secrets:/etc/matriarch/secrets"]
    healthcheck: {disable: true}

  # The gateway keeps the host's ports open whichever node fails. It has no state and no secrets. It starts when a
  # coordinator has published the CA. Clients on the host's loopback address may omit TLS, but they reach the container
  # at another address, which needs --allow-plain-text.
  gateway:
    <<: *container
    entrypoint: [sh, -c, 'trap exit TERM; until [ -s /ca/ca.crt ]; do sleep 0.2; done; exec "$$0" "$$@"', matriarch]
    command: >-
      gateway --ca /ca/ca.crt --allow-plain-text --listen 0.0.0.0 --port 6432 --port 6433 --port 6434 --web-port 8008
      coord-1 coord-2 coord-3
    volumes: ["ca:/ca:ro"]
    restart: unless-stopped
    healthcheck: {disable: true}
    ports:
      - 127.0.0.1:${PRIMARY_PORT:-6432}:6432 # the coordinator's primary
      - 127.0.0.1:${WORKERS_PORT:-6433}:6433 # the workers' primaries
      - 127.0.0.1:${PAGE_PORT:-8008}:8008 # the web page

  coord-1:
    <<: *node
    hostname: coord-1
    environment: *coordinator-environment
    volumes: ["coord-1:/var/lib/matriarch", *secrets, *config, *backup, *ca]

  coord-2:
    <<: *node
    hostname: coord-2
    environment: *coordinator-environment
    volumes: ["coord-2:/var/lib/matriarch", *secrets, *config, *backup, *ca]

  coord-3:
    <<: *node
    hostname: coord-3
    environment: *coordinator-environment
    volumes: ["coord-3:/var/lib/matriarch", *secrets, *config, *backup, *ca]

  work1-1:
    <<: *node
    hostname: work1-1
    environment: {<<: *environment, MATRIARCH_GROUP: "1"}
    volumes: ["work1-1:/var/lib/matriarch", *secrets, *config, *backup]

  work1-2:
    <<: *node
    hostname: work1-2
    environment: {<<: *environment, MATRIARCH_GROUP: "1"}
    volumes: ["work1-2:/var/lib/matriarch", *secrets, *config, *backup]

  work2-1:
    <<: *node
    hostname: work2-1
    environment: {<<: *environment, MATRIARCH_GROUP: "2"}
    volumes: ["work2-1:/var/lib/matriarch", *secrets, *config, *backup]

  work2-2:
    <<: *node
    hostname: work2-2
    environment: {<<: *environment, MATRIARCH_GROUP: "2"}
    volumes: ["work2-2:/var/lib/matriarch", *secrets, *config, *backup]

volumes:
  ca: # This volume is empty after 'down', so that the gateway never starts with the CA of a former cluster.
    driver_opts: {type: tmpfs, device: tmpfs, o: "uid=999,gid=999"}
  secrets:
  backup:
  coord-1:
  coord-2:
  coord-3:
  work1-1:
  work1-2:
  work2-1:
  work2-2:
