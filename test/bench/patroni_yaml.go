package main

import "text/template"

// patroniYAML is the configuration file of a node. It uses Patroni's defaults, except that the synchronous standby,
// data checksums and connection limits match Matriarch's defaults.
var patroniYAML = template.Must(template.New("patroni.yml").Parse(`scope: bench
namespace: /bench/
name: {{.Node.Name}}
restapi:
  listen: {{.Node.IP}}:8008
  connect_address: {{.Node.IP}}:8008
etcd3:
  hosts:
{{- range .Etcd}}
  - {{.}}
{{- end}}
{{- if not .IsLoaded}}
citus:
  group: {{.Node.Group}}
  database: {{.Database}}
{{- end}}
bootstrap:
  dcs:
    ttl: {{.Timeouts.TTL}}
    loop_wait: {{.Timeouts.LoopWait}}
    retry_timeout: {{.Timeouts.Retry}}
    maximum_lag_on_failover: 1048576
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        max_connections: 200
        max_prepared_transactions: 400
{{- if .IsLoaded}}
{{- range $name, $value := .LoadParameters}}
        {{$name}}: {{$value}}
{{- end}}
{{- else}}
        wal_keep_size: 128MB
{{- end}}
  initdb:
  - encoding: UTF8
  - locale: C.UTF-8
  - data-checksums
postgresql:
  basebackup: {checkpoint: fast}
  listen: {{.Node.IP}}:6432
  connect_address: {{.Node.IP}}:6432
  data_dir: {{.Data}}
{{- if .Bin}}
  bin_dir: {{.Bin}}
{{- end}}
  pgpass: {{.Dir}}/pgpass
  authentication:
    superuser: {username: postgres, password: {{.Password}}}
    replication: {username: replicator, password: {{.Password}}}
    rewind: {username: rewinder, password: {{.Password}}}
  pg_hba:
  - local all all trust
  - host all all 127.0.0.0/8 scram-sha-256
  - host replication replicator 127.0.0.0/8 scram-sha-256
  parameters:
    password_encryption: scram-sha-256
    unix_socket_directories: {{.Dir}}
    citus.local_hostname: {{.Node.IP}}
`))
