package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/pgconf"
)

// A reload takes some settings with which no start succeeds: the running server goes on with its former TLS, and says so in its log only.

const reloadable = `^(ssl.*|m(ax|in)_wal_size|wal_consistency_checking)$`

var isReloadable = regexp.MustCompile(reloadable)

// startJudges finds the settings in pg_settings that a start alone judges.
const startJudges = `(context = 'postmaster' OR context <> 'internal' AND name ~ '` + reloadable + `')`

// goesOn is what PostgreSQL says in a directory without data when its configuration has kept it from nothing.
var goesOn = regexp.MustCompile(`"pg_wal"|startup process`)

// judgeStart refuses those of the changes with which PostgreSQL would not start. What keeps it from that without them, too, is no fault of theirs.
func (m *Manager) judgeStart(ctx context.Context, c *pgx.Conn, changes []Change, next Given) error {
	const runsIt = "ssl_passphrase_command" // which whoever only asks must not
	names, conf := []string{}, map[string]string{}
	for _, ch := range changes {
		value, set := next.Parameters[ch.Name]
		if ch.Name == runsIt || !isReloadable.MatchString(ch.Name) {
			continue
		}
		names = append(names, ch.Name)
		if set && ch.Refused == "" {
			conf[ch.Name] = value
		}
	}
	if len(conf) == 0 {
		return nil
	}
	asked := maps.Clone(conf)
	rows, err := c.Query(ctx, "SELECT name, setting FROM pg_settings WHERE context = 'sighup' AND name ~ '^ssl' AND NOT name = ANY($1)", names)
	if err != nil {
		return err
	}
	var name, value string
	if _, err := pgx.ForEachRow(rows, []any{&name, &value}, func() error { conf[name] = value; return nil }); err != nil {
		return err
	}
	why, err := m.beginning(ctx, conf)
	if err != nil || why == "" {
		return err
	}
	for i, ch := range changes {
		if _, ok := asked[ch.Name]; !ok {
			continue
		}
		without := maps.Clone(conf)
		delete(without, ch.Name)
		other, err := m.beginning(ctx, without)
		if err != nil {
			return err
		}
		if other != why {
			changes[i].Refused = "PostgreSQL would not start with it: " + why
		}
	}
	return nil
}

// dropNeedless drops the former values that no start needs: on the command line they are out of a reload's reach.
func (m *Manager) dropNeedless(ctx context.Context, former, files map[string]string) {
	conf := maps.Clone(files)
	maps.DeleteFunc(conf, func(name, _ string) bool { return !isReloadable.MatchString(name) })
	why, err := m.beginning(ctx, conf)
	for _, name := range slices.Sorted(maps.Keys(former)) {
		if !isReloadable.MatchString(name) {
			continue
		}
		if err == nil && why != "" {
			with := maps.Clone(conf)
			with[name] = former[name]
			if other, err := m.beginning(ctx, with); err == nil && other != why {
				conf, why = with, other
				continue
			}
		}
		delete(former, name)
	}
	if err != nil {
		m.log.Warn("settings of PostgreSQL could not be tried before its start", "error", err)
	}
}

// beginning has PostgreSQL start with some settings, where it finds no data, and returns what keeps it from looking for them.
func (m *Manager) beginning(ctx context.Context, settings map[string]string) (why string, err error) {
	err = m.tryStart(ctx, settings, nil, nil)
	if err == nil || ctx.Err() != nil || goesOn.MatchString(err.Error()) {
		return "", ctx.Err()
	}
	said := ended.FindStringSubmatch(err.Error())
	if said == nil {
		return "", err
	}
	return strings.TrimSpace(said[1]), nil
}

var ended = regexp.MustCompile(`FATAL: +([^;]+)`)

// tryStart starts PostgreSQL with a configuration of its own in a folder that is a data directory without data. It always ends with an error.
func (m *Manager) tryStart(ctx context.Context, settings map[string]string, hba []string, onLine func(string)) (err error) {
	all := map[string]string{"ssl_cert_file": "server.crt", "ssl_key_file": "server.key"} // PostgreSQL's defaults, in the data directory
	maps.Copy(all, settings)
	var conf strings.Builder
	for _, name := range slices.Sorted(maps.Keys(all)) {
		value := all[name]
		if strings.HasPrefix(name, "ssl_") && (strings.HasSuffix(name, "_file") || strings.HasSuffix(name, "_dir")) && value != "" && !filepath.IsAbs(value) {
			value = filepath.Join(m.cfg.DataDir, value)
		}
		fmt.Fprintf(&conf, "%s = %s\n", name, pgconf.QuoteSetting(value))
	}
	files := map[string][]byte{"postgresql.conf": []byte(conf.String()), "pg_hba.conf": []byte(strings.Join(append(slices.Clone(hba), nobody), "\n") + "\n"), "pg_ident.conf": nil}
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		if files[name], err = m.os.ReadFile(filepath.Join(m.cfg.DataDir, name), mostSmall); err != nil {
			return err
		}
	}
	folders, err := m.os.ReadDir(m.cfg.DataDir)
	if err != nil {
		return err
	}
	var dir string
	defer func() { err = errors.Join(err, m.os.Do(func() error { return os.RemoveAll(dir) })) }()
	err = m.os.Do(func() error {
		if dir, err = os.MkdirTemp(m.cfg.SocketDir, ".matriarch-trial-"); err != nil {
			return err
		}
		err := os.Mkdir(filepath.Join(dir, "global"), 0o700)
		for _, f := range folders {
			if strings.HasPrefix(f.Name(), "pg_") && f.IsDir() && f.Name() != "pg_wal" {
				err = errors.Join(err, os.Mkdir(filepath.Join(dir, f.Name()), 0o700))
			}
		}
		for name, b := range files {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), b, 0o600))
		}
		return err
	})
	if err != nil {
		return err
	}
	args := []string{"-D", dir}
	for _, s := range []string{
		"listen_addresses=", "unix_socket_directories=.", "shared_buffers=128kB", "huge_pages=off", "lc_messages=C",
		"log_destination=stderr", "log_min_messages=log", "log_line_prefix=",
	} {
		args = append(args, "-c", s)
	}
	_, err = m.run(ctx, tool{name: "postgres", args: args, onLine: onLine, quotesValues: true})
	return err
}

// held are the settings that the last start gave former values, so that no reload changes them, with what the files say instead.
func held(ctx context.Context, c *pgx.Conn) (map[string]string, error) {
	rows, err := c.Query(ctx, `SELECT lower(name), setting, coalesce(CASE WHEN unit = 'MB' AND f.value ~* '^\s*\d+\s*[kmgt]b\s*$' THEN (pg_size_bytes(f.value) / 1048576)::text ELSE f.value END, boot_val, ''), coalesce(f.value, '')
		FROM pg_settings s LEFT JOIN LATERAL (SELECT setting AS value FROM pg_file_settings WHERE lower(name) = lower(s.name) ORDER BY seqno DESC LIMIT 1) f ON true
		WHERE source = 'command line' AND context <> 'postmaster' AND `+startJudges)
	if err != nil {
		return nil, err
	}
	out := map[string]string{}
	var name, now, then, text string
	_, err = pgx.ForEachRow(rows, []any{&name, &now, &then, &text}, func() error {
		if !pgconf.SameValue(now, then) {
			out[name] = text
		}
		return nil
	})
	return out, err
}
