# This file has the keys that Pigsty can write. See README.md.
scope: shop
name: "{name}"
namespace: /databases/
ctl: {cacert: "{dir}/ca.crt", certfile: "{dir}/server.crt", keyfile: "{dir}/server.key"}
citus: {group: 0, database: shop}
log:
  dir: "{dir}"
  file_num: 3
  file_size: 5000000
  format: "%(levelname)s %(message)s"
  dateformat: "%H:%M"
  level: INFO
watchdog: {mode: "off", device: /dev/watchdog, safety_margin: 4}
tags: {nofailover: false, nosync: false, noloadbalance: false, clonefrom: true, replicatefrom: db9, size: 4C.8G, release: 15}
restapi:
  listen: "{api}"
  connect_address: "{api}"
  certfile: "{dir}/server.crt"
  keyfile: "{dir}/server.key"
  cafile: "{dir}/ca.crt"
  authentication: {username: admin, password: api-secret}
  verify_client: optional
  allowlist: [127.0.0.0/8]
bootstrap:
  initdb: [no-sync, data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    primary_start_timeout: 15
    primary_stop_timeout: 20
    maximum_lag_on_syncnode: -1
    synchronous_mode: false
    synchronous_mode_strict: false
    failsafe_mode: true
    owning_team: checkout
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        ssl: "on"
        ssl_cert_file: "{dir}/server.crt"
        ssl_key_file: "{dir}/server.key"
        ssl_ca_file: "{dir}/ca.crt"
        max_connections: 60
        max_prepared_transactions: 60
        max_standby_streaming_delay: 3min
        track_commit_timestamp: "on"
        huge_pages: try
postgresql:
  listen: "{pg}"
  connect_address: "{pg}"
  data_dir: "{dir}/pgdata"
  authentication:
    superuser: {username: postgres, password: super-secret}
    replication: {username: replicator, password: replication-secret}
    rewind: {username: rewinder, password: rewind-secret}
  bin_dir: "{bin}"
  pgpass: "{dir}/pgpass"
  config_dir: "{dir}/pgdata"
  use_unix_socket: true
  callbacks: {on_start: /bin/true started, on_stop: /bin/true, on_role_change: "/bin/true 'new role'"}
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: false
  create_replica_methods: [pgbackrest, basebackup]
  pgbackrest: {command: /bin/false, keep_data: true, no_params: true}
  basebackup: [{max-rate: 800M}, {checkpoint: fast}]
  parameters: {unix_socket_directories: "{dir}, {archive}"}
---
etcd3: {hosts: ["192.0.2.1:2379", "192.0.2.2:2379"], username: shop, password: store-secret}
bootstrap:
  dcs: {standby_cluster: {host: 192.0.2.9}}
