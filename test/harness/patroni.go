package harness

import (
	"bytes"
	"os"
	"text/template"
)

// PatroniTimeouts are Patroni's ttl, loop_wait and retry_timeout, in seconds.
type PatroniTimeouts struct{ TTL, LoopWait, Retry int }

// ShortestPatroniTimeouts are the shortest timeouts that Patroni accepts.
var ShortestPatroniTimeouts = PatroniTimeouts{TTL: 20, LoopWait: 1, Retry: 3}

// PatroniConfig describes a node of a Patroni cluster with which a benchmark compares Matriarch.
type PatroniConfig struct {
	Name, IP           string
	Port, Group        int
	HasCitus           bool
	Data, Bin          string
	Dir                string // Dir holds the Unix socket and the password file.
	Network            string // Network is the CIDR block of the nodes and clients.
	Etcd               []string
	Database, Password string
	Timeouts           PatroniTimeouts
	SynchronousMode    string
	Parameters         map[string]string
}

// Save writes the node's configuration file.
func (c PatroniConfig) Save(path string) error {
	var b bytes.Buffer
	if err := patroniYAML.Execute(&b, c); err != nil {
		return err
	}
	return os.WriteFile(path, b.Bytes(), 0o644) //nolint:gosec // Patroni runs as another user.
}

// patroniYAML is the configuration file of a node. It uses Patroni's defaults, except that the synchronous standby,
// data checksums and connection limits match Matriarch's defaults.
var patroniYAML = template.Must(template.New("patroni.yml").Parse(`scope: bench
namespace: /bench/
name: {{.Name}}
restapi:
  listen: {{.IP}}:8008
  connect_address: {{.IP}}:8008
etcd3:
  hosts:
{{- range .Etcd}}
  - {{.}}
{{- end}}
{{- if .HasCitus}}
citus:
  group: {{.Group}}
  database: {{.Database}}
{{- end}}
bootstrap:
  dcs:
    ttl: {{.Timeouts.TTL}}
    loop_wait: {{.Timeouts.LoopWait}}
    retry_timeout: {{.Timeouts.Retry}}
    maximum_lag_on_failover: 1048576
    synchronous_mode: {{.SynchronousMode}}
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        max_connections: 200
        max_prepared_transactions: 400
{{- if .Parameters}}
{{- range $name, $value := .Parameters}}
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
  listen: {{.IP}}:{{.Port}}
  connect_address: {{.IP}}:{{.Port}}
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
  - host all all {{.Network}} scram-sha-256
  - host replication replicator {{.Network}} scram-sha-256
  parameters:
    password_encryption: scram-sha-256
    unix_socket_directories: {{.Dir}}
    citus.local_hostname: {{.IP}}
`))
