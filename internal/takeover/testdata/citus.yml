# This file has the keys that Patroni's example for Citus can write. See README.md.
scope: shop
name: "{name}"
namespace: /databases/
ctl: {cacert: "{dir}/ca.crt", certfile: "{dir}/server.crt", keyfile: "{dir}/server.key"}
citus: {group: 0, database: shop}
log: {loggers: {urllib3: ERROR}}
tags: {noloadbalance: false, clonefrom: false, nostream: false}
restapi:
  listen: "{api}"
  connect_address: "{api}"
  certfile: "{dir}/server.crt"
  keyfile: "{dir}/server.key"
  cafile: "{dir}/ca.crt"
  authentication: {username: admin, password: api-secret}
  verify_client: optional
bootstrap:
  initdb: [no-sync, data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    postgresql:
      use_pg_rewind: true
      parameters:
        ssl: "on"
        ssl_cert_file: "{dir}/server.crt"
        ssl_key_file: "{dir}/server.key"
        ssl_ca_file: "{dir}/ca.crt"
        citus.node_conninfo: "sslmode=verify-ca sslrootcert={dir}/ca.crt sslcert={dir}/server.crt
          sslkey={dir}/server.key"
postgresql:
  listen: "{pg}"
  connect_address: "{pg}"
  data_dir: "{dir}/pgdata"
  authentication:
    superuser: {username: postgres, password: super-secret}
    replication: {username: replicator, password: replication-secret}
  bin_dir: "{bin}"
  pgpass: "{dir}/pgpass"
  pg_hba: [local all all md5, local replication all md5, host all all all md5, host replication all all md5]
  basebackup: [verbose, {max-rate: 50M}]
---
etcd3: {hosts: ["192.0.2.1:2379", "192.0.2.2:2379"], username: shop, password: store-secret}
