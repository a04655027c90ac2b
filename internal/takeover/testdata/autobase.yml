# This file has the keys that Autobase can write. See README.md.
scope: shop
name: "{name}"
namespace: /databases/
log:
  dir: "{dir}"
  file_num: 3
  file_size: 5000000
  format: "%(levelname)s %(message)s"
  dateformat: "%H:%M"
  level: INFO
  traceback_level: ERROR
  max_queue_size: 500
  loggers: {urllib3: ERROR}
watchdog: {mode: automatic, device: /dev/watchdog, safety_margin: 4}
tags: {nofailover: false, nosync: false, noloadbalance: false, clonefrom: true, replicatefrom: db9, site: north}
restapi:
  listen: "{api}"
  connect_address: "{api}"
  certfile: "{dir}/server.crt"
  keyfile: "{dir}/server.key"
  cafile: "{dir}/ca.crt"
  authentication: {username: admin, password: api-secret}
  request_queue_size: 8
bootstrap:
  initdb: [no-sync, data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    master_start_timeout: 200
    synchronous_mode: true
    synchronous_mode_strict: false
    synchronous_node_count: 1
    failsafe_mode: false
    slots: {offsite: {type: physical}}
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        ssl: "on"
        ssl_cert_file: "{dir}/server.crt"
        ssl_key_file: "{dir}/server.key"
        ssl_ca_file: "{dir}/ca.crt"
        wal_receiver_status_interval: 10s
        statement_timeout: 1min
        lock_timeout: 10s
        idle_in_transaction_session_timeout: 10min
postgresql:
  listen: "{pg}"
  connect_address: "{pg}"
  data_dir: "{dir}/pgdata"
  authentication:
    superuser: {username: postgres, password: super-secret}
    replication: {username: replicator, password: replication-secret}
  bin_dir: "{bin}"
  pgpass: "{dir}/pgpass"
  config_dir: "{dir}/pgdata"
  use_unix_socket: true
  use_unix_socket_repl: true
  parameters: {unix_socket_directories: "{dir}"}
  pg_hba: [local all all md5, local replication all md5, host all all all md5, host replication all all md5]
  pg_ident: [staff alice postgres]
  callbacks: {on_start: /bin/true started, on_stop: /bin/true, on_role_change: "/bin/true 'new role'"}
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: false
  recovery_conf: {restore_command: "cp {archive}/%f %p"}
  create_replica_methods: [pgbackrest, wal_g, basebackup]
  pgbackrest: {command: /bin/false, keep_data: true, no_params: true}
  wal_g: {command: /bin/false, keep_data: true, no_params: true}
  basebackup: {max-rate: 50M, checkpoint: fast}
---
etcd3: {hosts: ["192.0.2.1:2379", "192.0.2.2:2379"], username: shop, password: store-secret}
bootstrap:
  dcs: {standby_cluster: {host: 192.0.2.9}}
  method: restore
  restore: {command: /opt/shop/restore}
