package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"matriarch/pgmanager/pgconf"
)

// The functions here turn a copy of another cluster's past, which MakePast makes, into the first data directory of a group.

// Scratch makes a folder beside the data directory, and returns a control file of this version of PostgreSQL.
func (m *Manager) Scratch(ctx context.Context) (dir string, control []byte, remove func() error, err error) {
	p, err := m.home()
	if err != nil {
		return "", nil, nil, err
	}
	dir = p.dir + ".initdb"
	if err := m.freshSibling(dir); err != nil {
		return "", nil, nil, err
	}
	remove = func() error { return m.removeBeside(p, dir) }
	if _, err = m.run(ctx, tool{name: "initdb", args: []string{"--no-sync", "-D", dir}}); err == nil {
		control, err = m.os.ReadFile(filepath.Join(dir, "global", "pg_control"), mostSmall)
	}
	if err != nil {
		return "", nil, nil, errors.Join(err, remove())
	}
	return dir, control, remove, nil
}

// Separate prepares an unpacked backup before any server runs on it, and names the settings that it removes.
func (m *Manager) Separate(dir string) (removed []string, err error) {
	if major := m.majorOf(dir); major != m.tools.Version.Major() {
		return nil, fmt.Errorf("the backup is of PostgreSQL %d, the programs in %s are %s: name the right directory with --pg-bin", major, m.tools.Dir, m.tools.Version)
	}
	for _, name := range []string{"postgresql.conf", autoConf} {
		path := filepath.Join(dir, name)
		old, err := m.os.ReadFile(path, mostConf)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		kept, gone := pgconf.ForCopy(old)
		removed = append(removed, gone...)
		if err := errors.Join(m.remove(path), m.replace(path, kept, 0o600)); err != nil { // it may be a link to the original's
			return nil, err
		}
	}
	return slices.Compact(sorted(removed)), nil
}

// TakeSeparate gives our roles in the finished copy this cluster's passwords, and puts it in the place of an empty data directory.
func (m *Manager) TakeSeparate(ctx context.Context) error {
	p, err := m.home()
	if err != nil {
		return err
	}
	dir, sql := p.dir+pastDir, ""
	for role, password := range map[string]string{m.cfg.Superuser: m.cfg.SuperuserPassword, pgconf.ManagerRole: m.cfg.SuperuserPassword, m.cfg.ReplicationUser: m.cfg.ReplicationPassword} {
		v, err := newVerifier(password)
		if err != nil {
			return err
		}
		sql += fmt.Sprintf("UPDATE pg_authid SET rolpassword = %s WHERE rolname = %s;\n", pgconf.QuoteLiteral(v), pgconf.QuoteLiteral(role))
	}
	if err = m.remove(filepath.Join(dir, "standby.signal")); err == nil {
		err = m.runSingleInCopy(ctx, dir, sql)
	}
	if err = errors.Join(err, m.ensureSignal(dir)); err != nil {
		return fmt.Errorf("set the passwords of the copy: %w", err)
	}
	id, err := systemIDOf(m.os, dir)
	if err == nil {
		err = m.change(func(l *Local) error {
			l.Past, l.SystemID = "", id
			return nil
		})
	}
	if err != nil {
		return err
	}
	return m.moveIn(dir)
}

// runSingleInCopy runs SQL in the finished copy with the settings that its data needs. It also puts those that the
// later server needs at the top of postgresql.conf, where any other value overrides them: the original may have had
// them in its control plane, or in a file outside of the data directory.
func (m *Manager) runSingleInCopy(ctx context.Context, dir, sql string) error {
	control, err := m.controlOf(ctx, dir)
	if err != nil {
		return err
	}
	settings := m.dataSettings(dir, control, len(m.readOrigins(dir)))
	if _, err := m.runSingle(ctx, dir, os.DevNull, MaintenanceDB, sql, settingArgs(settings)...); err != nil {
		return err
	}
	path := filepath.Join(dir, "postgresql.conf")
	content, err := m.os.ReadFile(path, mostConf)
	if err != nil {
		return err
	}
	lasting := formatSettings(control)
	if value, ok := settings[originLimit]; ok {
		lasting[originLimit] = value
	}
	var top []byte
	for _, name := range slices.Sorted(maps.Keys(lasting)) {
		top = append(top, name+" = "+pgconf.QuoteSetting(lasting[name])+"\n"...)
	}
	return m.replace(path, append(top, content...), 0o600)
}
