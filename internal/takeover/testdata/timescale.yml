# This file has the keys that Timescale's Helm chart and its environment can write. See README.md.
scope: shop
name: "{name}"
log: {level: WARNING}
restapi:
  listen: "{api}"
  connect_address: "{api}"
bootstrap:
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
        ssl: "on"
        ssl_cert_file: "{dir}/server.crt"
        ssl_key_file: "{dir}/server.key"
        ssl_ca_file: "{dir}/ca.crt"
        wal_level: hot_standby
        unix_socket_directories: "{dir}"
postgresql:
  listen: "{pg}"
  connect_address: "{pg}"
  data_dir: "{dir}/pgdata"
  authentication:
    superuser: {username: postgres, password: super-secret}
    replication: {username: replicator, password: replication-secret}
  use_unix_socket: true
  pg_hba: [local all all md5, local replication all md5, host all all all md5, host replication all all md5]
  callbacks: {on_start: /bin/true started, on_stop: /bin/true, on_role_change: "/bin/true 'new role'"}
  recovery_conf: {restore_command: "cp {archive}/%f %p"}
  create_replica_methods: [pgbackrest, basebackup]
  pgbackrest: {command: /bin/false, keep_data: true, no_params: true}
  basebackup: [{waldir: "{archive}"}]
---
kubernetes: {use_endpoints: true}
bootstrap:
  method: restore
  restore: {command: /opt/shop/restore}
