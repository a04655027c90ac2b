package pgmanager

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// ErrNotOurs means that the data directory holds a cluster that Matriarch did not make.
var ErrNotOurs = errors.New("the data directory holds another cluster")

// InitDB makes a new cluster and returns its system identifier. It works in a folder beside the data directory and renames
// at the end, so an interrupted run leaves nothing that looks finished. On a cluster that it made before it does nothing.
func (m *Manager) InitDB(ctx context.Context) (systemID string, err error) {
	if id, done, err := m.alreadyMade(); done || err != nil {
		return id, err
	}
	p, err := m.home()
	if err == nil {
		err = m.checkPlace(p)
	}
	if err != nil {
		return "", fmt.Errorf("initialise %s: %w", m.cfg.DataDir, err)
	}
	tmp := p.dir + ".initdb"
	if err := errors.Join(m.discard(p, tmp), m.freshSibling(tmp)); err != nil {
		return "", fmt.Errorf("initialise %s: %w", m.cfg.DataDir, err)
	}
	if err := m.initdb(ctx, tmp); err != nil {
		return "", fmt.Errorf("initialise %s: %w", m.cfg.DataDir, err)
	}
	if err := m.firstLimits(ctx, tmp); err != nil {
		return "", fmt.Errorf("initialise %s: %w", m.cfg.DataDir, err)
	}
	if err := m.makeStandby(tmp); err != nil {
		return "", fmt.Errorf("initialise %s: %w", m.cfg.DataDir, err)
	}
	id, err := systemIDOf(m.os, tmp)
	if err != nil {
		return "", err
	}
	// The record first: a crash in between leaves a record without data, which the next run overwrites.
	if err := m.finish(id, nil); err != nil {
		return "", err
	}
	if err := m.moveIn(tmp); err != nil {
		return "", fmt.Errorf("initialise %s: %w", m.cfg.DataDir, err)
	}
	m.log.Info("data directory initialised", "path", m.cfg.DataDir, "system_id", id)
	return id, nil
}

// alreadyMade reports whether the data directory is the one that InitDB or Clone finished before.
func (m *Manager) alreadyMade() (id string, done bool, err error) {
	empty, err := isEmpty(m.os, m.cfg.DataDir)
	if err != nil || empty {
		return "", false, err
	}
	l, err := m.Local()
	if err != nil {
		return "", false, err
	}
	id, err = m.SystemID()
	if err != nil || id != l.SystemID || l.Unfinished != nil {
		return "", false, fmt.Errorf("initialise %s: %w: adopt it, choose another data_dir, or move it away", m.cfg.DataDir, ErrNotOurs)
	}
	return id, true, nil
}

func (m *Manager) initdb(ctx context.Context, dir string) error {
	pwfile, done, err := m.secretFile(m.passwords.Load().super + "\n")
	if err != nil {
		return err
	}
	defer done()
	args := func(locale string) []string {
		all := []string{
			"-D", dir, "--username=" + m.cfg.Superuser, "--pwfile=" + pwfile, "--auth=scram-sha-256",
			"--encoding=UTF8", "--locale=" + locale, "--data-checksums",
		}
		if m.cfg.WALDir != "" {
			all = append(all, "--waldir="+folderFor(m.cfg.WALDir, "wal", stamp(time.Now())))
		}
		return all
	}
	_, err = m.run(ctx, tool{name: "initdb", args: args("C.UTF-8")})
	if err == nil || !strings.Contains(err.Error(), "invalid locale") {
		return err
	}
	m.log.Warn("locale C.UTF-8 is not installed, the cluster gets locale C")
	if err := m.freshSibling(dir); err != nil {
		return err
	}
	_, err = m.run(ctx, tool{name: "initdb", args: args("C")})
	return err
}

// firstLimits brings our limits into the control file, where initdb put its own: a standby cannot start with lower ones,
// and PostgreSQL is only ever started as a standby.
func (m *Manager) firstLimits(ctx context.Context, dir string) error {
	args := []string{"--single", "-D", dir, "-c", "shared_preload_libraries="}
	managed := pgconf.Settings{Parameters: m.cfg.Parameters, Citus: m.cfg.Citus}.Managed()
	for _, l := range limits {
		if v, ok := managed[l.name]; ok {
			args = append(args, "-c", l.name+"="+v)
		}
	}
	if _, err := m.run(ctx, tool{name: "postgres", args: append(args, MaintenanceDB)}); err != nil {
		return fmt.Errorf("set the first limits: %w", err)
	}
	return nil
}

// stamp names things that are set aside, in UTC, fine enough for two in a row.
func stamp(t time.Time) string { return t.UTC().Format("20060102T150405.000Z") }

// SystemID returns the system identifier of the data directory, from its control file.
func (m *Manager) SystemID() (string, error) { return systemIDOf(m.os, m.cfg.DataDir) }

func systemIDOf(as account.Account, dir string) (string, error) {
	b, err := as.ReadFile(filepath.Join(dir, "global", "pg_control"), mostSmall)
	if err != nil {
		return "", fmt.Errorf("read the system identifier: %w", err)
	}
	if len(b) < 8 {
		return "", fmt.Errorf("read the system identifier: %s/global/pg_control has %d bytes: restore or clone this data directory", dir, len(b))
	}
	return strconv.FormatUint(binary.NativeEndian.Uint64(b), 10), nil
}
