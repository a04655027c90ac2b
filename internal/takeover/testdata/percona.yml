# This file has the keys that Percona's tutorial can write. See README.md.
scope: shop
name: "{name}"
namespace: /databases/
tags: {nofailover: false, nosync: false, noloadbalance: false, clonefrom: true}
restapi:
  listen: "{api}"
  connect_address: "{api}"
bootstrap:
  initdb: [no-sync, data-checksums, {encoding: UTF8}]
  users: {owner: {password: owner-secret, options: [createdb]}}
  pg_hba: [local all all md5, local replication all md5, host all all all md5, host replication all all md5]
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    maximum_lag_on_failover: 4194304
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        wal_level: replica
        max_replication_slots: 10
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
  pgpass: "{dir}/pgpass"
  parameters: {unix_socket_directories: "{dir}"}
  create_replica_methods: [basebackup]
  basebackup: {checkpoint: fast}
---
etcd3: {hosts: ["192.0.2.1:2379", "192.0.2.2:2379"], username: shop, password: store-secret}
