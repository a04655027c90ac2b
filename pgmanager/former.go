package pgmanager

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Some settings are judged by a start alone: memory that the host does not have, a library that is broken. So it is written down what the last start
// went by that succeeded, and one that fails is followed by one with the same values.

// begun is the last start that succeeded.
type begun struct {
	Settings map[string]string `json:"settings"`           // those that only a start judges, as they came into force
	Without  map[string]string `json:"without,omitempty"`  // what the files say instead, as the start before it failed with that
	Why      string            `json:"why,omitempty"`      // what PostgreSQL said of that
	Revision uint64            `json:"revision,omitempty"` // of the operators' parameters that were among it; 0: none was
}

// revertedSettings returns a condition that names the settings which the server did not start with, if there are any.
func (b *begun) revertedSettings(cfg Config) fsm.Condition {
	if b == nil || len(b.Without) == 0 {
		return fsm.Condition{}
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(b.Without)) {
		names = append(names, name+" = "+cfg.reportableValue(name, pgconf.QuoteSetting(b.Without[name])))
	}
	return fsm.SettingsReverted.With(strings.Join(names, ", "), b.Revision, omitQuoted(b.Why))
}

// retry is a start with former values.
type retry struct {
	values map[string]string
	why    string // what PostgreSQL said of the start before
}

func (c Config) begunFile() string { return filepath.Join(c.RunDir, "begun.json") }

func (m *Manager) readBegun() {
	var b begun
	text, err := readOurs(m.cfg.begunFile())
	if err == nil {
		err = json.Unmarshal(text, &b)
	}
	if err == nil {
		m.begun.Store(&b)
	} else if !errors.Is(err, fs.ErrNotExist) {
		m.log.Warn("could not read the settings of PostgreSQL's last start", "error", err)
	}
}

// former are the values that the next start goes by in place of those in the files, when the start before it has failed with these. Otherwise the files
// count: the host may have been at fault, or somebody has corrected them.
func (m *Manager) former(ctx context.Context) map[string]string {
	last := m.begun.Load()
	if !m.unanswered.Load() || last == nil || m.retried.Load() != nil {
		m.retried.Store(nil)
		return nil
	}
	files, ours := m.inFiles(), m.settings(Conf{})
	values := maps.Clone(files)
	for name := range values {
		if was, ok := last.Settings[name]; ok && !ours.Sets(name) {
			values[name] = was
		} else {
			delete(values, name)
		}
	}
	m.dropNeedless(ctx, values, files)
	words, fatal := m.endedWith()
	m.retried.Store(&retry{values, cmp.Or(fatal, words)})
	return values
}

// inFiles is what the files say for the next start; those that they include are not looked into.
func (m *Manager) inFiles() map[string]string {
	out := map[string]string{}
	read := func(file string) {
		if b, err := m.os.ReadFile(file, mostConf); err == nil {
			for _, s := range pgconf.ParseFile(b) {
				out[s.Name] = s.Value
			}
		}
	}
	read(m.cfg.ConfigFile)
	maps.Copy(out, m.lastApplied())
	read(filepath.Join(m.cfg.DataDir, autoConf))
	return out
}

// noteStart writes down what the server has started with.
func (m *Manager) noteStart(ctx context.Context, c *pgx.Conn, standby bool) error {
	var b begun
	err := c.QueryRow(ctx, "SELECT json_object_agg(lower(name), setting) FROM pg_settings WHERE "+startJudges).Scan(&b.Settings)
	if err != nil {
		return err
	}
	if r := m.retried.Load(); r != nil {
		later, err := atNextStart(ctx, c, slices.Collect(maps.Keys(r.values)))
		if err != nil {
			return err
		}
		names, _, err := m.waiting(ctx, c, standby, slices.Sorted(maps.Keys(later)))
		if err != nil {
			return err
		}
		maps.DeleteFunc(later, func(name, _ string) bool { return !slices.Contains(names, name) })
		b.Without, b.Why = later, r.why
		if g := m.given.Load(); g != nil && slices.ContainsFunc(names, func(name string) bool { _, ok := g.Parameters[name]; return ok }) {
			b.Revision = g.Revision
		}
		if len(later) > 0 {
			m.log.Error("new settings kept PostgreSQL from starting, it runs with the former values", "settings", names, "error", r.why)
		}
	}
	return m.keepBegun(b)
}

func (m *Manager) keepBegun(b begun) error {
	text, err := json.Marshal(b)
	if err == nil {
		_, err = m.keepIfChanged(m.cfg.begunFile(), text, ours)
	}
	m.begun.Store(&b)
	return err
}

// forgive forgets what failed once the files say something else: nobody knows which of the values it was.
func (m *Manager) forgive(ctx context.Context, c *pgx.Conn) error {
	last := m.begun.Load()
	if last == nil || len(last.Without) == 0 {
		return nil
	}
	later, err := atNextStart(ctx, c, slices.Collect(maps.Keys(last.Without)))
	if err != nil || maps.Equal(later, last.Without) {
		return err
	}
	return m.keepBegun(begun{Settings: last.Settings})
}

// atNextStart are those of the settings that the files would change, and only a start can.
func atNextStart(ctx context.Context, c *pgx.Conn, names []string) (later map[string]string, err error) {
	if later, err = held(ctx, c); err != nil {
		return nil, err
	}
	maps.DeleteFunc(later, func(name, _ string) bool { return !slices.Contains(names, name) })
	var name, value string
	rows, err := c.Query(ctx, `SELECT lower(name), coalesce(setting, '') FROM pg_file_settings
		WHERE error IS NOT NULL AND sourcefile IS NOT NULL AND lower(name) = ANY($1) ORDER BY seqno`, names)
	if err != nil {
		return nil, err
	}
	_, err = pgx.ForEachRow(rows, []any{&name, &value}, func() error { later[name] = value; return nil })
	return later, err
}
