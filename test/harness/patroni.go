package harness

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"text/template"
	"time"

	"matriarch/internal/util/osuser"
	"matriarch/transport/pki"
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
	Dir                string // Dir holds the Unix socket, the password file and the certificates.
	Network            string // Network is the CIDR block of the nodes and clients.
	Etcd               []string
	Database, Password string
	Timeouts           PatroniTimeouts
	SynchronousMode    string
	SuperuserMethod    string // SuperuserMethod is the method in pg_hba.conf for the role postgres.
	Parameters         map[string]string
}

// patroniCA issues the certificates of all Patroni nodes, which are of the same kind as Matriarch's.
var patroniCA = sync.OnceValues(func() (*pki.CA, error) { return pki.NewCA("bench", time.Now()) })

// saveCertificates writes ca.crt, and the certificates and keys of the server and the roles postgres and replicator.
func (c PatroniConfig) saveCertificates() error {
	ca, err := patroniCA()
	if err != nil {
		return err
	}
	uid, gid := os.Getuid(), os.Getgid()
	if owner, err := osuser.LookupName("postgres"); err == nil && uid == 0 {
		uid, gid = int(owner.UID), int(owner.GID)
	}
	files := map[string][]byte{"ca.crt": ca.CertPEM()}
	for name, role := range map[string]string{"server": "", "postgres": "postgres", "replicator": "replicator"} {
		request := pki.PostgresCert{NodeID: c.Name, Role: role, Hosts: []string{c.IP}}
		files[name+".crt"], files[name+".key"], err = ca.IssuePostgres(request, time.Now())
		if err != nil {
			return err
		}
	}
	for name, content := range files {
		path := filepath.Join(c.Dir, name)
		err = errors.Join(err, os.WriteFile(path, content, 0o600), os.Chown(path, uid, gid))
	}
	return err
}

// Save writes the node's configuration file and its certificates.
func (c PatroniConfig) Save(path string) error {
	if err := c.saveCertificates(); err != nil {
		return err
	}
	var b bytes.Buffer
	if err := patroniYAML.Execute(&b, c); err != nil {
		return err
	}
	return os.WriteFile(path, b.Bytes(), 0o644) //nolint:gosec // Patroni runs as another user.
}

// patroniYAML is the configuration file of a node. It uses Patroni's defaults, except that the synchronous standby,
// TLS, authentication, data checksums and connection limits match Matriarch's defaults.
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
    superuser: {username: postgres, password: {{.Password}}, sslmode: verify-full, sslrootcert: {{.Dir}}/ca.crt,
      sslcert: {{.Dir}}/postgres.crt, sslkey: {{.Dir}}/postgres.key}
    replication: {username: replicator, password: {{.Password}}, sslmode: verify-full, sslrootcert: {{.Dir}}/ca.crt,
      sslcert: {{.Dir}}/replicator.crt, sslkey: {{.Dir}}/replicator.key}
    rewind: {username: rewinder, password: {{.Password}}}
  pg_hba:
  - local all all trust
  - hostssl all postgres {{.Network}} {{.SuperuserMethod}}
  - hostssl all,replication replicator {{.Network}} cert
  - hostssl all all {{.Network}} scram-sha-256
  use_unix_socket: true
  parameters:
    ssl: "on"
    ssl_ca_file: {{.Dir}}/ca.crt
    ssl_cert_file: {{.Dir}}/server.crt
    ssl_key_file: {{.Dir}}/server.key
    citus.node_conninfo: sslmode=verify-full sslrootcert={{.Dir}}/ca.crt
    password_encryption: scram-sha-256
    unix_socket_directories: {{.Dir}}
    citus.local_hostname: {{.IP}}
`))
