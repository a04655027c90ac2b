# This file has the keys that Spilo can write. See README.md.
scope: shop
name: "{name}"
restapi:
  listen: "{api}"
  connect_address: "{api}"
  certfile: "{dir}/server.crt"
  keyfile: "{dir}/server.key"
  cafile: "{dir}/ca.crt"
bootstrap:
  initdb: [no-sync, data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
  users: {owner: {password: owner-secret, options: [createdb]}}
  post_init: /bin/true
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        wal_level: hot_standby
        max_replication_slots: 10
postgresql:
  listen: "{pg}"
  connect_address: "{pg}"
  data_dir: "{dir}/pgdata"
  authentication:
    superuser: {username: postgres, password: super-secret}
    replication: {username: replicator, password: replication-secret}
  pgpass: "{dir}/pgpass"
  use_unix_socket: true
  use_unix_socket_repl: true
  pg_hba: [local all all md5, local replication all md5, host all all all md5, host replication all all md5]
  callbacks: {on_start: /bin/true started, on_stop: /bin/true, on_role_change: "/bin/true 'new role'"}
  recovery_conf: {restore_command: "cp {archive}/%f %p"}
  create_replica_methods: [wal_e, basebackup]
  wal_e: {command: /bin/false, keep_data: true, no_params: true}
  parameters:
    ssl: "on"
    ssl_cert_file: "{dir}/server.crt"
    ssl_key_file: "{dir}/server.key"
    ssl_ca_file: "{dir}/ca.crt"
    logging_collector: "on"
    log_directory: ../pg_log
---
bootstrap:
  dcs: {standby_cluster: {host: 192.0.2.9}}
  method: restore
  restore: {command: /opt/shop/restore}
