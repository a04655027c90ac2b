# This file has the keys that GitLab's Omnibus package can write. See README.md.
scope: shop
name: "{name}"
ctl: {cacert: "{dir}/ca.crt", certfile: "{dir}/server.crt", keyfile: "{dir}/server.key"}
log: {level: INFO}
tags: {purpose: reports}
restapi:
  listen: "{api}"
  connect_address: "{api}"
  certfile: "{dir}/server.crt"
  keyfile: "{dir}/server.key"
  cafile: "{dir}/ca.crt"
  authentication: {username: admin, password: api-secret}
  verify_client: required
  ciphers: ECDHE+AESGCM
  allowlist: [127.0.0.0/8]
  allowlist_include_members: true
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    master_start_timeout: 200
    max_timelines_history: 0
    slots: {second_site: {type: physical}}
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        wal_level: replica
        max_replication_slots: 5
        max_wal_senders: 5
        wal_keep_segments: 12
postgresql:
  listen: "{pg}"
  connect_address: "{pg}"
  data_dir: "{dir}/pgdata"
  authentication:
    superuser: {username: postgres, password: super-secret}
    replication: {username: replicator, password: replication-secret}
  bin_dir: "{bin}"
  config_dir: "{dir}/pgdata"
  use_unix_socket: true
  parameters: {unix_socket_directories: "{dir}"}
  callbacks: {on_start: /bin/true started, on_stop: /bin/true, on_role_change: "/bin/true 'new role'"}
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: false
  recovery_conf: {restore_command: "cp {archive}/%f %p"}
  basebackup: [{checkpoint: fast}]
---
consul: {url: "http://192.0.2.1:8500", token: store-secret}
restapi: {keyfile_password: key-secret}
bootstrap:
  dcs: {standby_cluster: {host: 192.0.2.9}}
  method: restore
  restore: {command: /opt/shop/restore}
