package serverconfig

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
)

// Load derives the configuration of the node's PostgreSQL server from the node's configuration. It reads the superuser
// and replication passwords from the state directory.
func Load(cfg config.Config, dir statedir.Dir) (pghost.Config, error) {
	super, superErr := dir.Secret(statedir.Superuser)
	repl, replErr := dir.Secret(statedir.Replication)
	if err := cmp.Or(superErr, replErr); err != nil {
		return pghost.Config{}, err
	}
	return WithPasswords(cfg, super, repl)
}

// WithPasswords derives the configuration of the node's PostgreSQL server from the node's configuration. super and repl
// are the passwords of the superuser and the replication user.
func WithPasswords(cfg config.Config, super, repl string) (pghost.Config, error) {
	p := cfg.PostgreSQL
	host, _, err := net.SplitHostPort(p.Advertise)
	if err != nil {
		return pghost.Config{}, fmt.Errorf("postgresql.advertise: %w", err)
	}
	listen, portText, splitErr := net.SplitHostPort(p.Listen)
	port, err := strconv.Atoi(portText)
	if err = cmp.Or(splitErr, err); err != nil {
		return pghost.Config{}, fmt.Errorf("postgresql.listen: %w", err)
	}
	return pghost.Config{
		BinDir: p.BinDir, DataDir: p.DataDir, RunDir: runDir(cfg), SocketDir: p.SocketDir, Address: host, Port: port,
		ListenAddresses: listenAddresses(listen), User: p.User, Superuser: p.Superuser,
		ReplicationUser: p.ReplicationUser, SuperuserPassword: super,
		ReplicationPassword: repl, Name: cfg.Node.Name, Parameters: p.Parameters, HBA: p.HBA, Citus: cfg.Citus.Enabled,
		ServerLogFile: p.LogFile,
		SetAsideLimit: p.SetAsideLimit, TLS: !hasManualSSL(p.Parameters), ForeignCA: cfg.Certificates.CAFile != "",
		ForeignCRL: cfg.Certificates.CRLFile != "", WALDir: p.WALDir, TablespaceMap: p.TablespaceMap,
	}, nil
}

func runDir(cfg config.Config) string { return filepath.Join(cfg.StateDir, "pg") }

// listenAddresses returns the value of listen_addresses for the host part of postgresql.listen.
func listenAddresses(host string) string {
	if ip := net.ParseIP(host); host == "" || (ip != nil && ip.IsUnspecified()) {
		return "*"
	}
	return host
}

// hasManualSSL reports whether the operator has set any of PostgreSQL's ssl parameters. Matriarch then sets none.
func hasManualSSL(parameters map[string]string) bool {
	for name := range parameters {
		switch strings.ToLower(name) {
		case "ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file":
			return true
		}
	}
	return false
}

// ClusterParameters converts a node's PostgreSQL parameters from their type in the cluster state to the type that
// package settings uses.
func ClusterParameters(p fsm.Parameters) settings.ClusterParameters {
	return settings.ClusterParameters{
		Parameters: p.Values, HBA: p.HBA, Ident: p.Ident, OnTrial: p.OnTrial, Revision: p.Revision,
	}
}

// PortableParameters returns the parameters in a node's configuration file that would also be valid on other hosts,
// because they name no local files.
func PortableParameters(p config.PostgreSQL) fsm.Parameters {
	own := fsm.Parameters{Values: map[string]string{}, HBA: p.HBA}
	for name, v := range p.Parameters {
		name = strings.ToLower(strings.TrimSpace(name))
		if name != "ident_file" && !hasManualSSL(map[string]string{name: v}) {
			own.Values[name] = v
		}
	}
	return own
}
