package pgmanager

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"matriarch/pgmanager/pgconf"
)

// Plain tells how a server goes on without Matriarch.
type Plain struct {
	Standby    bool     `json:"standby"` // it starts as one, and takes no writes before it is promoted
	User       string   `json:"user"`    // account that it runs as
	Start      []string `json:"start"`   // command
	ConfigFile string   `json:"config_file"`
	HBAFile    string   `json:"hba_file"`
}

// plainHBA is the name of the access rules, in the data directory: a pg_hba.conf may be there, and is somebody's.
const plainHBA = "pg_hba.plain.conf"

// MakePlain makes a stopped server run without Matriarch: with the settings, access rules and certificate that it had, no standby to wait for and none
// of its slots, which would keep the log for ever. It may be repeated.
func (m *Manager) MakePlain(ctx context.Context) (Plain, error) {
	p, err := m.makePlain(ctx)
	if err != nil {
		return Plain{}, fmt.Errorf("let %s run without matriarch: %w", m.cfg.DataDir, err)
	}
	return p, nil
}

func (m *Manager) makePlain(ctx context.Context) (Plain, error) {
	p := Plain{
		Standby: m.Standby(), User: m.os.Name,
		Start:      []string{m.tools.Path("pg_ctl"), "-D", m.cfg.DataDir, "-l", m.cfg.LogFile},
		ConfigFile: m.cfg.ConfigFile, HBAFile: filepath.Join(m.cfg.DataDir, plainHBA),
	}
	if len(m.configFileArgs()) > 0 {
		p.Start = append(p.Start, "-o", "-c config_file="+m.cfg.ConfigFile)
	}
	p.Start = append(p.Start, "start")
	if err := m.checkDataDir(); err != nil {
		return p, err
	}
	l, err := m.Local()
	if err != nil {
		return p, err
	}
	if l.Broken() {
		return p, fmt.Errorf("%w (%s): there is nothing here to start", ErrUnfinished, l.Unfinished.Kind)
	}
	if pid, ok := m.RunningPostmaster(); ok {
		return p, fmt.Errorf("%w (pid %d): stop it first", ErrRunning, pid)
	}
	managed, err := readOurs(m.cfg.managedFile())
	if err != nil {
		return p, err
	}
	if !p.Standby {
		sql := fmt.Sprintf("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'physical' AND starts_with(slot_name, %s);\n",
			pgconf.QuoteLiteral(pgconf.SlotPrefix))
		if err := m.single(ctx, m.cfg.ConfigFile, sql); err != nil {
			return p, fmt.Errorf("drop the slots of the group's standbys: %w", err)
		}
	}
	more, err := m.keepCertificate()
	if err != nil {
		return p, err
	}
	if err := errors.Join(m.leaveHBA(), m.replace(p.HBAFile, m.plainRules(), 0o600)); err != nil {
		return p, err
	}
	more = append(more, m.plainArchive()...)
	more = append(more, pgconf.Setting{Name: "hba_file", Value: p.HBAFile})
	_, err = m.edit(m.cfg.ConfigFile, func(b []byte) []byte {
		text, _ := pgconf.WithoutManaged(b, managed, more...)
		return text
	})
	if err != nil {
		return p, err
	}
	a, err := readAdopted(m.cfg)
	if err != nil {
		return p, err
	}
	a.HBAFile = p.HBAFile // for who takes it back while it runs
	return p, m.writeAdopted(a)
}

// plainArchive gives PostgreSQL the operator's own commands, which the agent ran.
func (m *Manager) plainArchive() (out []pgconf.Setting) {
	push, get := m.OwnArchive()
	if push != "" {
		out = append(out, pgconf.Setting{Name: "archive_mode", Value: "on"}, pgconf.Setting{Name: "archive_command", Value: push})
	}
	if get != "" {
		out = append(out, pgconf.Setting{Name: "restore_command", Value: get})
	}
	return out
}

// plainRules are the access rules without those for members.
func (m *Manager) plainRules() []byte {
	given := m.given.Load()
	rules := pgconf.RenderHBA(pgconf.HBA{
		Phase: pgconf.Open, Superuser: m.cfg.Superuser, ReplicationUser: m.cfg.ReplicationUser,
		Lines:           m.configuredRules(),
		ClosedByDefault: given != nil && given.ClosedByDefault, NoTLS: m.cfg.noTLS(),
	})
	_, rules, _ = bytes.Cut(rules, []byte("\n")) // who wrote them does not matter any more
	if m.os.Name == m.cfg.Superuser {            // it has the data, and logs in without a password as before
		rules = append([]byte("local all "+pgconf.QuoteIdent(m.cfg.Superuser)+" peer\n"), rules...)
	}
	return rules
}

// keepCertificate copies the server's certificate to where the data directory is: clients may insist on TLS.
func (m *Manager) keepCertificate() ([]pgconf.Setting, error) {
	if !m.cfg.TLS {
		return nil, nil
	}
	out := []pgconf.Setting{{Name: "ssl", Value: "on"}}
	pair := m.cfg.tls().Server
	for _, f := range [][3]string{{"ssl_cert_file", pair.Cert, "server.plain.crt"}, {"ssl_key_file", pair.Key, "server.plain.key"}} {
		b, err := m.os.ReadFile(f[1], mostConf)
		if err != nil {
			return nil, fmt.Errorf("keep the server's certificate: %w", err)
		}
		to := filepath.Join(m.cfg.DataDir, f[2])
		if err := m.replace(to, b, 0o600); err != nil {
			return nil, err
		}
		out = append(out, pgconf.Setting{Name: f[0], Value: to})
	}
	return out, nil
}
