package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// Startup chooses the settings of the next start. If a start has failed, the next start uses the settings of the last
// successful one.
type Startup struct {
	Host      *host.Host
	Files     *Files
	Collector *LogCollector

	startUnconfirmed atomic.Bool                   // a server was started and has not answered a query yet
	lastGood         atomic.Pointer[goodStart]     // nil if no successful start is known
	fallback         atomic.Pointer[fallbackStart] // nil unless the last start used previous values
	checkedFiles     atomic.Pointer[string]        // the fingerprint of the files that CheckFiles last accepted
	lastPending      atomic.Pointer[[]string]      // the settings that waited for a restart at the last audit
}

func goodStartFile(c host.Config) string { return filepath.Join(c.RunDir, "last-good-start.json") }

// PostgreSQL detects some bad settings only at a start, such as too much shared memory or a broken library. Matriarch
// therefore saves the settings of the last successful start, and retries a failed start with them.

// goodStart describes the last successful start.
type goodStart struct {
	// Settings has the effective values of the settings that PostgreSQL validates only at a start.
	Settings map[string]string `json:"settings"`
	// Rejected has the values in the configuration files with which the previous start failed.
	Rejected map[string]string `json:"rejected,omitempty"`
	Error    string            `json:"error,omitempty"` // PostgreSQL's error message for that start
	// Revision is the revision of the cluster's parameters, if Rejected contains one of them.
	Revision uint64 `json:"revision,omitempty"`
}

// revertedSettings returns a condition if PostgreSQL failed to start with changed parameters, and now runs with their
// previous values. The condition lists the values that failed. Otherwise the result is the zero Condition.
func (b *goodStart) revertedSettings(cfg host.Config) fsm.Condition {
	if b == nil || len(b.Rejected) == 0 {
		return fsm.Condition{}
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(b.Rejected)) {
		names = append(names, name+" = "+cfg.ReportableValue(name, pgformat.QuoteSetting(b.Rejected[name])))
	}
	return fsm.SettingsReverted.With(coded.Parameter(strings.Join(names, ", ")), b.Revision, cfg.OmitQuoted(b.Error))
}

// fallbackStart describes an attempt to start PostgreSQL with the last parameter values that worked, after a start with
// new values has failed.
type fallbackStart struct {
	values  map[string]string
	message string // PostgreSQL's error message for the failed start
}

// LoadLastGoodStart loads the record of the last successful start, if an earlier agent has saved one.
func (s *Startup) LoadLastGoodStart() {
	var b goodStart
	if err := host.ReadRunJSON(goodStartFile(s.Host.Config), &b); err == nil {
		s.lastGood.Store(&b)
	} else if !errors.Is(err, fs.ErrNotExist) {
		s.Host.Log.Warn("could not read the parameters of PostgreSQL's last successful start", "error", err)
	}
}

// fallbackValues returns the settings of the last successful start if the most recent start has failed, and nil
// otherwise. They override the configuration files at the next start. If a start with these values fails too, the files
// are tried again, because the files or the host may have been repaired.
func (s *Startup) fallbackValues(ctx context.Context) map[string]string {
	last := s.lastGood.Load()
	if !s.startUnconfirmed.Load() || last == nil || s.fallback.Load() != nil {
		s.fallback.Store(nil)
		return nil
	}
	files, managed := s.Files.ReadNextStartValues(), s.Files.Effective(Desired{})
	values := map[string]string{}
	for name := range files {
		if was, ok := last.Settings[name]; ok && !managed.IsReserved(name) {
			values[name] = was
		}
	}
	dropUnneededFallbacks(ctx, s.Host, values, files)
	crash, fatal := s.readExitReason()
	s.fallback.Store(&fallbackStart{values, cmp.Or(fatal.text, crash.text)})
	return values
}

// recordGoodStart saves the settings with which the server has started.
func (s *Startup) recordGoodStart(ctx context.Context, c *pgx.Conn, standby bool) error {
	var b goodStart
	err := c.QueryRow(ctx,
		"SELECT json_object_agg(lower(name), setting) FROM pg_settings WHERE "+checkedAtStartSQL).Scan(&b.Settings)
	if err != nil {
		return err
	}
	if r := s.fallback.Load(); r != nil {
		later, err := changedAtNextStart(ctx, c, slices.Collect(maps.Keys(r.values)))
		if err != nil {
			return err
		}
		names, _, err := s.Files.dropUnchangedLimits(ctx, c, standby, slices.Sorted(maps.Keys(later)))
		if err != nil {
			return err
		}
		maps.DeleteFunc(later, func(name, _ string) bool { return !slices.Contains(names, name) })
		b.Rejected, b.Error = later, r.message
		if g := s.Files.cluster.Load(); g != nil &&
			slices.ContainsFunc(names, func(name string) bool { _, ok := g.Parameters[name]; return ok }) {
			b.Revision = g.Revision
		}
		if len(later) > 0 {
			s.Host.Log.Error("PostgreSQL failed to start with the new parameter values and is running with the "+
				"previous values", "settings", names, "error", r.message)
		}
	}
	return s.saveGoodStart(b)
}

func (s *Startup) saveGoodStart(b goodStart) error {
	err := s.Host.UpdateRunJSON(goodStartFile(s.Host.Config), b, host.AgentOnly)
	s.lastGood.Store(&b)
	return err
}

// clearFailedSettings clears the record of the settings with which a start failed, once any of them has changed in the
// configuration files. It clears all of them, because it is unknown which one caused the failure.
func (s *Startup) clearFailedSettings(ctx context.Context, c *pgx.Conn) error {
	last := s.lastGood.Load()
	if last == nil || len(last.Rejected) == 0 {
		return nil
	}
	later, err := changedAtNextStart(ctx, c, slices.Collect(maps.Keys(last.Rejected)))
	if err != nil || maps.Equal(later, last.Rejected) {
		return err
	}
	return s.saveGoodStart(goodStart{Settings: last.Settings})
}

// changedAtNextStart returns the named settings whose value in the configuration files takes effect only at a restart.
// It maps each such name to the value in the files.
func changedAtNextStart(ctx context.Context, c *pgx.Conn, names []string) (later map[string]string, err error) {
	later, err = heldByCommandLine(ctx, c)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(later, func(name, _ string) bool { return !slices.Contains(names, name) })
	var name, value string
	rows, _ := c.Query(ctx, `SELECT lower(name), coalesce(setting, '') FROM pg_file_settings
		WHERE error IS NOT NULL AND sourcefile IS NOT NULL AND lower(name) = ANY($1) ORDER BY seqno`, names)
	_, err = pgx.ForEachRow(rows, []any{&name, &value}, func() error { later[name] = value; return nil })
	return later, err
}

// BuildArguments returns the options of the postgres program for the next start, except the data directory.
func (s *Startup) BuildArguments(ctx context.Context) ([]string, error) {
	fallback := s.fallbackValues(ctx)
	args := append(host.ConfigArgs(s.Host.DataDir, mainConfFile(s.Host.Config)), host.SettingArgs(fallback)...)
	planned, _ := s.Files.planNextStart() // The audit reports the omitted values.
	for _, setting := range pgformat.CommandLine(planned) {
		args = append(args, "-c", setting.Name+"="+setting.Value)
	}
	args = append(args, s.Host.SyncMethodArgs(s.Host.DataDir)...)
	control, err := s.Host.ControlData(ctx)
	if err != nil {
		return nil, err
	}
	next := s.Files.nextLimits(control, fallback)
	for _, l := range Limits {
		args = append(args, "-c", l.Name+"="+strconv.Itoa(next[l.Name]))
	}
	return append(args, s.Collector.prepareStart()...), nil
}

// MarkStarting records that the server is about to start. The start counts as failed unless the server later answers a
// query or MarkStopped is called.
func (s *Startup) MarkStarting() { s.startUnconfirmed.Store(true) }

// MarkStopped records that the server was stopped on purpose, so that a missing answer does not count as a failed
// start.
func (s *Startup) MarkStopped() { s.startUnconfirmed.Store(false) }

// CheckFiles validates the configuration files with postgres -C, and comments out the lines that would prevent a start.
// It does nothing if the files are unchanged since the last check and the last start succeeded. Calling it before a
// planned stop therefore shortens the downtime.
func (s *Startup) CheckFiles(ctx context.Context) {
	now := s.fingerprintFiles()
	if last := s.checkedFiles.Load(); last != nil && *last == now && !s.startUnconfirmed.Load() {
		return
	}
	args := append([]string{"-D", s.Host.DataDir}, s.Host.ConfigFileArgs()...)
	args = append(args, "-c", "lc_messages=C", "-C", "port")
	for range maxCheckRounds {
		_, err := s.Host.RunTool(ctx, "postgres", args...)
		if err == nil {
			now = s.fingerprintFiles()
			s.checkedFiles.Store(&now)
		}
		if err == nil || ctx.Err() != nil || !s.Files.commentOutLines(s.Files.parseRefusedLines(err.Error())) {
			return // The start reports any other error.
		}
	}
}

// fingerprintFiles returns a text that changes when a user edits postgresql.conf or postgresql.auto.conf.
func (s *Startup) fingerprintFiles() (out string) {
	for _, file := range []string{s.Host.ConfigFile(), s.Host.DataPath(host.AutoConfName)} {
		if st, err := s.Host.Account.Stat(file); err == nil {
			out += fmt.Sprintln(host.Inode(st), st.Size(), st.ModTime())
		}
	}
	return out
}

// maxCheckRounds limits how often the files are parsed before one start. PostgreSQL reports only some errors each time.
const maxCheckRounds = 20

// heldByCommandLine returns the parameters that a reload cannot change because the running server has them on its
// command line. This happens after a failed start, when Matriarch passes the last working values there. The result has
// only the reloadable parameters whose value in the configuration files differs, and maps each name to the value in the
// files.
func heldByCommandLine(ctx context.Context, c *pgx.Conn) (map[string]string, error) {
	rows, _ := c.Query(ctx, `SELECT lower(name), setting, coalesce(CASE WHEN unit = 'MB'
		AND f.value ~* '^\s*\d+\s*[kmgt]b\s*$' THEN (pg_size_bytes(f.value) / 1048576)::text
		ELSE f.value END, boot_val, ''), coalesce(f.value, '')
		FROM pg_settings s LEFT JOIN LATERAL (SELECT setting AS value FROM pg_file_settings
			WHERE lower(name) = lower(s.name) ORDER BY seqno DESC LIMIT 1) f ON true
		WHERE source = 'command line' AND context <> 'postmaster' AND `+checkedAtStartSQL)
	out := map[string]string{}
	var name, now, then, text string
	_, err := pgx.ForEachRow(rows, []any{&name, &now, &then, &text}, func() error {
		if !pgformat.SameValue(now, then) {
			out[name] = text
		}
		return nil
	})
	return out, err
}

// checkedAtStartSQL selects the rows of pg_settings whose values only a start checks.
const checkedAtStartSQL = `(context = 'postmaster' OR context <> 'internal' AND name ~ '` + reloadable + `')`
