# This file has the keys that Canonical's operator can write. See README.md.
scope: shop
name: "{name}"
namespace: /databases/
ctl: {cacert: "{dir}/ca.crt", certfile: "{dir}/server.crt", keyfile: "{dir}/server.key"}
log:
  dir: "{dir}"
  file_num: 3
  file_size: 5000000
  format: "%(levelname)s %(message)s"
  dateformat: "%H:%M"
tags: {unit: shop/0}
restapi:
  listen: "{api}"
  connect_address: "{api}"
  certfile: "{dir}/server.crt"
  keyfile: "{dir}/server.key"
  cafile: "{dir}/ca.crt"
  authentication: {username: admin, password: api-secret}
bootstrap:
  initdb: [no-sync, data-checksums, {encoding: UTF8}]
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    synchronous_mode: true
    synchronous_mode_strict: false
    synchronous_node_count: 1
    max_timelines_history: 20
    postgresql:
      use_pg_rewind: true
      parameters:
        ssl: "on"
        ssl_cert_file: "{dir}/server.crt"
        ssl_key_file: "{dir}/server.key"
        ssl_ca_file: "{dir}/ca.crt"
        fsync: true
        full_page_writes: true
        synchronous_standby_names: "*"
        logging_collector: "on"
        log_directory: "{dir}/logs"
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
  parameters: {unix_socket_directories: "{dir}"}
  pg_hba: [local all all md5, local replication all md5, host all all all md5, host replication all all md5]
  pg_ident: [staff alice postgres]
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: false
---
raft: {self_addr: "192.0.2.1:2222"}
bootstrap:
  dcs: {standby_cluster: {host: 192.0.2.9}}
  method: restore
  restore: {command: /opt/shop/restore}
