package serverconfig

import (
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
)

// Load is what a host's configuration and secrets make of its PostgreSQL.
func Load(cfg config.Config, dir identity.Dir) (pghost.Config, error) {
	super, err := dir.Secret(identity.Superuser)
	if err != nil {
		return pghost.Config{}, err
	}
	repl, err := dir.Secret(identity.Replication)
	if err != nil {
		return pghost.Config{}, err
	}
	return WithPasswords(cfg, super, repl)
}

// WithPasswords is Load for a host that has not stored the passwords.
func WithPasswords(cfg config.Config, super, repl string) (pghost.Config, error) {
	p := cfg.PostgreSQL
	host, _, err := net.SplitHostPort(p.Advertise)
	if err != nil {
		return pghost.Config{}, fmt.Errorf("postgresql.advertise: %w", err)
	}
	listen, port, err := net.SplitHostPort(p.Listen)
	if err != nil {
		return pghost.Config{}, fmt.Errorf("postgresql.listen: %w", err)
	}
	num, err := strconv.Atoi(port)
	if err != nil {
		return pghost.Config{}, fmt.Errorf("postgresql.listen: %w", err)
	}
	return pghost.Config{
		BinDir: p.BinDir, DataDir: p.DataDir, RunDir: runDir(cfg), SocketDir: p.SocketDir, Address: host, Port: num,
		ListenAddresses: listenAddresses(listen), User: p.User, Superuser: p.Superuser, ReplicationUser: p.ReplicationUser, SuperuserPassword: super,
		ReplicationPassword: repl, Name: cfg.Node.Name, Parameters: p.Parameters, HBA: p.HBA, Citus: cfg.Citus.Enabled, ServerLogFile: p.LogFile,
		SetAsideLimit: p.SetAsideLimit, TLS: !hasManualSSL(p.Parameters), ForeignCA: cfg.Certificates.CAFile != "",
		WALDir: p.WALDir, TablespaceMap: p.TablespaceMap,
	}, nil
}

func runDir(cfg config.Config) string { return filepath.Join(cfg.StateDir, "pg") }

// listenAddresses is what PostgreSQL's setting says of an address to listen on.
func listenAddresses(host string) string {
	if ip := net.ParseIP(host); host == "" || (ip != nil && ip.IsUnspecified()) {
		return "*"
	}
	return host
}

// hasManualSSL reports whether the operator set PostgreSQL's ssl settings by hand, which then stay as they are.
func hasManualSSL(parameters map[string]string) bool {
	for name := range parameters {
		switch strings.ToLower(name) {
		case "ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file":
			return true
		}
	}
	return false
}

// ClusterParameters is what operators have set for a node's server.
func ClusterParameters(p fsm.Parameters) settings.ClusterParameters {
	return settings.ClusterParameters{Parameters: p.Values, HBA: p.HBA, Ident: p.Ident, Tried: p.Tried, Revision: p.Revision}
}

// PortableParameters are those of a node's file that other nodes could have as well: they name no files of its host.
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

// FindBinDir finds PostgreSQL's programs for the doctor; binDir may be empty.
func FindBinDir(binDir string) (string, error) {
	t, err := pghost.FindTools(binDir)
	return t.Dir, err
}
