package settings

import (
	"cmp"
	"context"
	"encoding/json"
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
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// Startup chooses the settings of the next start. If a start has failed, the next start uses the settings of the last
// successful one.
type Startup struct {
	host      *host.Host
	files     *Files
	collector *LogCollector

	unanswered   atomic.Bool                   // a server was started and has not answered yet
	lastGood     atomic.Pointer[goodStart]     // nil if no successful start is known
	fallback     atomic.Pointer[fallbackStart] // nil unless the last start used previous values
	checkedFiles atomic.Pointer[string]        // the fingerprint of the files that CheckFiles last accepted
	lastPending  atomic.Pointer[[]string]      // the settings that waited for a restart at the last audit
}

// NewStartup returns the Startup of a server. A server must have only one.
func NewStartup(h *host.Host, files *Files, collector *LogCollector) *Startup {
	return &Startup{host: h, files: files, collector: collector}
}

func goodStartFile(c host.Config) string { return filepath.Join(c.RunDir, "begun.json") }

// Some settings are judged by a start alone: memory that the host does not have, a library that is broken. So it is written down what the last start
// went by that succeeded, and one that fails is followed by one with the same values.

// goodStart is the last start that succeeded.
type goodStart struct {
	Settings map[string]string `json:"settings"`           // those that only a start judges, as they came into force
	Without  map[string]string `json:"without,omitempty"`  // what the files say instead, as the start before it failed with that
	Why      string            `json:"why,omitempty"`      // what PostgreSQL said of that
	Revision uint64            `json:"revision,omitempty"` // of the operators' parameters that were among it; 0: none was
}

// revertedSettings returns a condition that names the settings which the server did not start with, if there are any.
func (b *goodStart) revertedSettings(cfg host.Config) fsm.Condition {
	if b == nil || len(b.Without) == 0 {
		return fsm.Condition{}
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(b.Without)) {
		names = append(names, name+" = "+cfg.ReportableValue(name, pgconf.QuoteSetting(b.Without[name])))
	}
	return fsm.SettingsReverted.With(strings.Join(names, ", "), b.Revision, host.OmitQuoted(b.Why))
}

// fallbackStart is a start with former values.
type fallbackStart struct {
	values map[string]string
	why    string // what PostgreSQL said of the start before
}

func (s *Startup) LoadLastGoodStart() {
	var b goodStart
	text, err := host.ReadRunFile(goodStartFile(s.host.Config))
	if err == nil {
		err = json.Unmarshal(text, &b)
	}
	if err == nil {
		s.lastGood.Store(&b)
	} else if !errors.Is(err, fs.ErrNotExist) {
		s.host.Log.Warn("could not read the settings of PostgreSQL's last start", "error", err)
	}
}

// fallbackValues are the values that the next start goes by in place of those in the files, when the start before it has failed with these. Otherwise the files
// count: the host may have been at fault, or somebody has corrected them.
func (s *Startup) fallbackValues(ctx context.Context) map[string]string {
	last := s.lastGood.Load()
	if !s.unanswered.Load() || last == nil || s.fallback.Load() != nil {
		s.fallback.Store(nil)
		return nil
	}
	files, ours := s.files.ReadNextStartValues(), s.files.Effective(Desired{})
	values := maps.Clone(files)
	for name := range values {
		if was, ok := last.Settings[name]; ok && !ours.Sets(name) {
			values[name] = was
		} else {
			delete(values, name)
		}
	}
	dropUnneededFallbacks(ctx, s.host, values, files)
	words, fatal := s.readExitReason()
	s.fallback.Store(&fallbackStart{values, cmp.Or(fatal, words)})
	return values
}

// recordGoodStart writes down what the server has started with.
func (s *Startup) recordGoodStart(ctx context.Context, c *pgx.Conn, standby bool) error {
	var b goodStart
	err := c.QueryRow(ctx, "SELECT json_object_agg(lower(name), setting) FROM pg_settings WHERE "+checkedAtStartSQL).Scan(&b.Settings)
	if err != nil {
		return err
	}
	if r := s.fallback.Load(); r != nil {
		later, err := changedAtNextStart(ctx, c, slices.Collect(maps.Keys(r.values)))
		if err != nil {
			return err
		}
		names, _, err := s.files.dropUnchangedLimits(ctx, c, standby, slices.Sorted(maps.Keys(later)))
		if err != nil {
			return err
		}
		maps.DeleteFunc(later, func(name, _ string) bool { return !slices.Contains(names, name) })
		b.Without, b.Why = later, r.why
		if g := s.files.cluster.Load(); g != nil && slices.ContainsFunc(names, func(name string) bool { _, ok := g.Parameters[name]; return ok }) {
			b.Revision = g.Revision
		}
		if len(later) > 0 {
			s.host.Log.Error("new settings kept PostgreSQL from starting, it runs with the former values", "settings", names, "error", r.why)
		}
	}
	return s.saveGoodStart(b)
}

func (s *Startup) saveGoodStart(b goodStart) error {
	text, err := json.Marshal(b)
	if err == nil {
		_, err = s.host.UpdateRunFile(goodStartFile(s.host.Config), text, host.AgentOnly)
	}
	s.lastGood.Store(&b)
	return err
}

// clearFailedSettings forgets what failed once the files say something else: nobody knows which of the values it was.
func (s *Startup) clearFailedSettings(ctx context.Context, c *pgx.Conn) error {
	last := s.lastGood.Load()
	if last == nil || len(last.Without) == 0 {
		return nil
	}
	later, err := changedAtNextStart(ctx, c, slices.Collect(maps.Keys(last.Without)))
	if err != nil || maps.Equal(later, last.Without) {
		return err
	}
	return s.saveGoodStart(goodStart{Settings: last.Settings})
}

// changedAtNextStart are those of the settings that the files would change, and only a start can.
func changedAtNextStart(ctx context.Context, c *pgx.Conn, names []string) (later map[string]string, err error) {
	if later, err = heldByCommandLine(ctx, c); err != nil {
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

// Arguments returns the options of the postgres program for the next start, except the data directory.
func (s *Startup) Arguments(ctx context.Context) ([]string, error) {
	fallback := s.fallbackValues(ctx)
	args := append(host.ConfigArgs(s.host.DataDir, mainConfFile(s.host.Config)), host.SettingArgs(fallback)...)
	for _, setting := range pgconf.CommandLine(s.files.Effective(Desired{})) {
		args = append(args, "-c", setting.Name+"="+setting.Value)
	}
	control, err := s.host.ControlData(ctx)
	if err != nil {
		return nil, err
	}
	next := s.files.nextLimits(control, fallback)
	for _, l := range Limits {
		args = append(args, "-c", l.Name+"="+strconv.Itoa(next[l.Name]))
	}
	return append(args, s.collector.prepareStart()...), nil
}

// MarkStarting records that a server is about to start. Unless it answers or is stopped, its start counts as failed.
func (s *Startup) MarkStarting() { s.unanswered.Store(true) }

// MarkStopped tells that somebody stopped the server: that it had not answered yet was no fault of its configuration.
func (s *Startup) MarkStopped() { s.unanswered.Store(false) }

// CheckFiles has PostgreSQL read its configuration as the next start will, and puts out of force what would stop it. Where nobody has changed the
// files since, and the last start worked, there is nothing to do: so before a planned stop it spares the start that.
func (s *Startup) CheckFiles(ctx context.Context) {
	now := s.fingerprintFiles()
	if last := s.checkedFiles.Load(); last != nil && *last == now && !s.unanswered.Load() {
		return
	}
	args := append([]string{"-D", s.host.DataDir}, s.host.ConfigFileArgs()...)
	args = append(args, "-c", "lc_messages=C", "-C", "port")
	for range maxCheckRounds {
		_, err := s.host.Run(ctx, host.Command{Name: "postgres", Args: args})
		if err == nil {
			now = s.fingerprintFiles()
			s.checkedFiles.Store(&now)
		}
		if err == nil || ctx.Err() != nil || !s.files.commentOutLines(s.files.parseRefusedLines(err.Error())) {
			return // what else there is the start will say
		}
	}
}

// fingerprintFiles tells the files that people change from what they were.
func (s *Startup) fingerprintFiles() (out string) {
	for _, file := range []string{s.host.ConfigFile, s.host.DataPath(host.AutoConfName)} {
		if st, err := s.host.Account.Stat(file); err == nil {
			out += fmt.Sprintln(host.Inode(st), st.Size(), st.ModTime())
		}
	}
	return out
}

// maxCheckRounds is how often PostgreSQL is asked before one start: at one time it names only some of its mistakes.
const maxCheckRounds = 20

// heldByCommandLine are the settings that the last start gave former values, so that no reload changes them, with what the files say instead.
func heldByCommandLine(ctx context.Context, c *pgx.Conn) (map[string]string, error) {
	rows, err := c.Query(ctx, `SELECT lower(name), setting, coalesce(CASE WHEN unit = 'MB' AND f.value ~* '^\s*\d+\s*[kmgt]b\s*$' THEN (pg_size_bytes(f.value) / 1048576)::text ELSE f.value END, boot_val, ''), coalesce(f.value, '')
		FROM pg_settings s LEFT JOIN LATERAL (SELECT setting AS value FROM pg_file_settings WHERE lower(name) = lower(s.name) ORDER BY seqno DESC LIMIT 1) f ON true
		WHERE source = 'command line' AND context <> 'postmaster' AND `+checkedAtStartSQL)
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

// checkedAtStartSQL finds the settings in pg_settings that a start alone judges.
const checkedAtStartSQL = `(context = 'postmaster' OR context <> 'internal' AND name ~ '` + reloadable + `')`
