package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"matriarch/pgmanager/pgconf"
)

// ofHost are settings of an adopted server that other nodes do not get: they name files of its host, or are taken over in another way.
var ofHost = []string{
	"config_file", "data_directory", "hba_file", "ident_file", "external_pid_file", "stats_temp_directory", "krb_server_keyfile",
	"ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_crl_dir",
}

// ownStopped are the settings that the files of a stopped server give, as its next start would take them.
func (m *Manager) ownStopped(ctx context.Context, file string, known map[string]string) (map[string]string, error) {
	r := settingsReader{as: m.os, budget: mostConf}
	r.read(file, 0)
	r.read(filepath.Join(m.cfg.DataDir, autoConf), 0)
	names := map[string]bool{}
	for _, s := range r.settings {
		names[s.Name] = true
	}
	own := map[string]string{}
	for name := range names {
		if v, ok := known[name]; ok {
			own[name] = v
			delete(names, name)
		}
	}
	more, err := m.settingsOf(ctx, file, slices.Sorted(maps.Keys(names)))
	maps.Copy(own, more)
	return own, err
}

// changes says, a line each, which settings of the owner's will not be in force after the next start, and what is.
func (m *Manager) changes(a Adoption) []string {
	ours := m.cfg
	if a.SocketDir != "" {
		ours.SocketDir = a.SocketDir
	}
	s := ours.settings(Conf{})
	s.Major = m.tools.Version.Major()
	managed := s.Managed()
	_, why := pgconf.Overridden(s.Major)
	told := append([]string{"synchronous_standby_names", "shared_preload_libraries", "primary_conninfo", "primary_slot_name", "cluster_name"}, ofHost...)
	var out []string
	for _, name := range sorted(slices.Collect(maps.Keys(a.own))) {
		was, now := a.own[name], managed[name]
		_, ok := managed[name]
		if _, taken := a.Parameters[name]; taken || !ok || slices.Contains(told, name) || pgconf.SameValue(was, now) {
			continue
		}
		note := fmt.Sprintf("%s = %s becomes %s at the next start", name, pgconf.QuoteSetting(was), pgconf.QuoteSetting(now))
		if why[name] != "" {
			note += ": " + why[name]
		}
		out = append(out, note)
	}
	if len(a.Parameters) > 0 {
		out = append(out, "its other settings are in postgresql.parameters of the configuration now, and come to every node that joins: change them there")
	}
	return out
}

// bringIdent copies identity maps that lie elsewhere into the data directory, with which they come to every node.
func (m *Manager) bringIdent(a Adoption) error {
	to := filepath.Join(m.cfg.DataDir, "pg_ident.conf")
	if a.IdentFile == "" || a.IdentFile == to || m.exists(to) {
		return nil
	}
	b, err := m.os.ReadFile(a.IdentFile, mostConf)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = m.replace(to, b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("copy the identity maps for the other nodes: %w", err)
	}
	return nil
}
