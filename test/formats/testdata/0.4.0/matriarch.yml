# Matriarch configuration file for this node. See docs/reference/configuration.md for all settings.
node:
  id: 460b6905-8b9b-4d5e-83aa-3d3e6c2d0c6c
  name: db1
  group: 0
  zone: zone-1
  tags:
    nofailover: false
    nosync: false
    noloadbalance: false
    clonefrom: false
    replicatefrom: ""
    nostream: false
    failover_priority: 1
    sync_priority: 0
listen: 127.0.78.1:7400
advertise: 127.0.78.1:7400
api:
  listen: 127.0.78.1:8008
  reads: open
  writes: "off"
  rate_limit: 200
  tls: "off"
state_dir: /var/tmp/matriarch-formats/db1
postgresql:
  listen: 127.0.78.1:5432
  superuser: postgres
  replication_user: matriarch_replication
  set_aside_limit: 2
certificates:
  lifetime: 365d
citus:
  enabled: false
proxy:
  primary:
    listen: 127.0.78.1:6433
  worker:
    listen: ""
  standby:
    listen: ""
    groups: coordinator
    max_lag_bytes: 16777216
  mode: move
  max_connections: 1000
  max_per_client: 0
  wait_limit: 10s
  connect_timeout: 3s
  proxy_protocol: false
log:
  level: info
  format: auto
sentinel:
  watchdog: "off"
  watchdog_device: /dev/watchdog
hooks:
  fence_failure: refuse
  timeout: 10s
stop:
  handover_timeout: 30s
