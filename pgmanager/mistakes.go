package pgmanager

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// One line that PostgreSQL refuses keeps it from reading all others at a reload, the names of the synchronous standbys too, and from starting.
// So such a line is turned into a comment. What PostgreSQL itself leaves out is only told.

// mistake is a line of a configuration file that PostgreSQL refuses.
type mistake struct {
	file string
	line int
	name string // of the setting; empty for a line that is none
	text string
}

func (x mistake) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s line %d: %s %s", x.file, x.line, x.name, x.text))
}

// mistakes asks the running server. What only waits for a restart is none; of a line that was removed PostgreSQL names no file.
// The managed file is included twice, and each of its lines is returned once.
func mistakes(ctx context.Context, c *pgx.Conn) ([]mistake, error) {
	rows, err := c.Query(ctx, `SELECT sourcefile, coalesce(sourceline, 0), coalesce(name, ''), error FROM pg_file_settings f
		WHERE error IS NOT NULL AND sourcefile IS NOT NULL
			AND NOT EXISTS (SELECT FROM pg_settings s WHERE lower(s.name) = lower(f.name) AND s.pending_restart)
		GROUP BY 1, 2, 3, 4 ORDER BY min(seqno) LIMIT 20`)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (x mistake, err error) {
		return x, r.Scan(&x.file, &x.line, &x.name, &x.text)
	})
}

// unblock puts out of force what keeps a server from taking anything from its files, and has it read them again. Where it says that it would take
// some, it is only slow.
func (m *Manager) unblock(ctx context.Context, c *pgx.Conn, pid int) error {
	var takes bool
	if err := c.QueryRow(ctx, "SELECT coalesce(bool_or(applied), false) FROM pg_file_settings").Scan(&takes); err != nil {
		return fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	if takes {
		return nil
	}
	found, err := mistakes(ctx, c)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	if !m.putOut(found) {
		return fmt.Errorf("PostgreSQL reads none of its settings because of these lines, correct them: %v", found)
	}
	return m.hangUp(pid)
}

// putOut puts lines out of force and reports whether any was.
func (m *Manager) putOut(found []mistake) (done bool) {
	lines := map[string][]int{}
	for _, x := range found {
		lines[x.file] = append(lines[x.file], x.line)
	}
	for _, file := range slices.Sorted(maps.Keys(lines)) {
		out := func(old []byte) []byte { return pgconf.Disable(old, lines[file]) }
		var changed bool
		var err error
		if file == m.cfg.managedFile() {
			changed, err = m.refuse(found, out)
		} else {
			changed, err = m.edit(file, out)
		}
		if err != nil {
			m.log.Error("lines that PostgreSQL refuses cannot be commented out: correct them", "file", file, "lines", lines[file], "error", err)
		}
		done = done || changed
	}
	if done {
		m.log.Error("lines that PostgreSQL refuses were commented out", "mistakes", fmt.Sprint(found))
	}
	return done
}

// refuse leaves parameters out of the managed file, now and later.
func (m *Manager) refuse(found []mistake, out func([]byte) []byte) (changed bool, err error) {
	m.refusedMu.Lock()
	defer m.refusedMu.Unlock()
	if m.refused == nil {
		m.refused = map[string]string{}
	}
	for _, x := range found {
		if x.file == m.cfg.managedFile() {
			m.refused[strings.ToLower(x.name)] = x.text
		}
	}
	b, err := readOurs(m.cfg.managedFile())
	if err != nil {
		return false, err
	}
	return m.keepIfChanged(m.cfg.managedFile(), out(b), readable)
}

// settings are those of the managed file, without what PostgreSQL has refused.
func (m *Manager) settings(w Conf) pgconf.Settings {
	if g := m.given.Load(); g != nil {
		w.Given = *g
	}
	s := m.cfg.settings(w)
	s.Major, s.Mapped = m.tools.Version.Major(), m.mapped()
	m.refusedMu.Lock()
	defer m.refusedMu.Unlock()
	maps.DeleteFunc(s.Parameters, func(name, _ string) bool {
		_, refused := m.refused[strings.ToLower(strings.TrimSpace(name))]
		return refused
	})
	return s
}

var (
	mistakeAt = regexp.MustCompile(`(?:parameter "([^"]+)" )?in file "([^"]+)" line (\d+)`)
	mistakeIn = regexp.MustCompile(`parameter "([^"]+)"`)
	missing   = regexp.MustCompile(`could not open configuration (?:file|directory) "([^"]+)"`)
)

// mostMistakes is how often PostgreSQL is asked before one start: at one time it names only some of its mistakes.
const mostMistakes = 20

// CheckFiles has PostgreSQL read its configuration as the next start will, and puts out of force what would stop it. Where nobody has changed the
// files since, and the last start worked, there is nothing to do: so before a planned stop it spares the start that.
func (m *Manager) CheckFiles(ctx context.Context) {
	now := m.filesNow()
	if last := m.checked.Load(); last != nil && *last == now && !m.unanswered.Load() {
		return
	}
	args := append([]string{"-D", m.cfg.DataDir}, m.configFileArgs()...)
	args = append(args, "-c", "lc_messages=C", "-C", "port")
	for range mostMistakes {
		_, err := m.run(ctx, tool{name: "postgres", args: args})
		if err == nil {
			now = m.filesNow()
			m.checked.Store(&now)
		}
		if err == nil || ctx.Err() != nil || !m.putOut(m.mistakesIn(err.Error())) {
			return // what else there is the start will say
		}
	}
}

// filesNow tells the files that people change from what they were.
func (m *Manager) filesNow() (out string) {
	for _, file := range []string{m.cfg.ConfigFile, filepath.Join(m.cfg.DataDir, autoConf)} {
		if st, err := m.os.Stat(file); err == nil {
			out += fmt.Sprintln(inode(st), st.Size(), st.ModTime())
		}
	}
	return out
}

// mistakesIn reads what PostgreSQL said of its files. Of a bad value it gives only the setting's name: the last line that has it counts.
func (m *Manager) mistakesIn(text string) (found []mistake) {
	for part := range strings.SplitSeq(text, "; ") {
		if f := mistakeAt.FindStringSubmatch(part); f != nil {
			n, _ := strconv.Atoi(f[3])
			found = append(found, mistake{f[2], n, f[1], "is refused"})
		} else if f := mistakeIn.FindStringSubmatch(part); f != nil {
			if x, ok := m.lineOf(f[1]); ok {
				found = append(found, x)
			}
		} else if f := missing.FindStringSubmatch(part); f != nil {
			b, err := m.os.ReadFile(m.cfg.ConfigFile, mostConf)
			if n := pgconf.LineOfInclude(b, filepath.Dir(m.cfg.ConfigFile), f[1]); err == nil && n > 0 {
				found = append(found, mistake{m.cfg.ConfigFile, n, "", "names a file that is not there"})
			}
		}
	}
	return found
}

func (m *Manager) lineOf(name string) (mistake, bool) {
	for _, file := range []string{filepath.Join(m.cfg.DataDir, autoConf), m.cfg.managedFile(), m.cfg.ConfigFile} {
		b, err := m.os.ReadFile(file, mostConf)
		if n := pgconf.LineOf(b, name); err == nil && n > 0 {
			return mistake{file, n, name, "has a value that is refused"}, true
		}
	}
	return mistake{}, false
}

const autoConf = "postgresql.auto.conf"

// checkSettings returns the conditions of the running server's settings that an operator should correct.
func (m *Manager) checkSettings(ctx context.Context, c *pgx.Conn) fsm.Conditions {
	out := slices.Clone(m.cfg.Conditions)
	found, err := mistakes(ctx, c)
	if err != nil {
		return nil
	}
	for _, x := range found {
		if x.file == m.cfg.managedFile() { // An operator cannot correct it in that file.
			out.Add(fsm.ParameterRefused.With(m.isClusterParameter(x.name), x.name, x.text))
		} else {
			out.Add(fsm.LineRefused.With(x.file, x.line, x.name, x.text))
		}
	}
	m.refusedMu.Lock()
	for _, name := range slices.Sorted(maps.Keys(m.refused)) {
		out.Add(fsm.ParameterOmitted.With(m.isClusterParameter(name), name, m.refused[name]))
	}
	m.refusedMu.Unlock()
	if disabled := m.noCollector.Load(); disabled != nil {
		out.Add(*disabled)
	} else {
		out.Add(m.checkLogDisk())
	}
	for _, file := range []string{m.cfg.ConfigFile, filepath.Join(m.cfg.DataDir, autoConf)} {
		if b, err := m.os.ReadFile(file, mostConf); err == nil {
			for _, n := range pgconf.Disabled(b) {
				out.Add(fsm.LineDisabled.With(file, n))
			}
		}
	}
	for _, check := range []func(context.Context, *pgx.Conn) (fsm.Conditions, error){
		m.checkSessionLibraries, m.checkReadOnly, m.checkOverridden, m.checkCollations,
	} {
		more, err := check(ctx, c)
		if err != nil {
			return out
		}
		out.Add(more...)
	}
	return out
}

// checkOverridden finds dangerous settings in other files, which the managed file overrides.
func (m *Manager) checkOverridden(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	safe, why := pgconf.Overridden(m.tools.Version.Major())
	rows, err := c.Query(ctx, `SELECT sourcefile || ' line ' || sourceline, lower(name), coalesce(setting, '') FROM pg_file_settings
		WHERE lower(name) = ANY($1) AND sourcefile <> $2 ORDER BY seqno`, slices.Collect(maps.Keys(safe)), m.cfg.managedFile())
	if err != nil {
		return nil, err
	}
	var place, name, value string
	_, err = pgx.ForEachRow(rows, []any{&place, &name, &value}, func() error {
		if !pgconf.SameValue(value, safe[name]) {
			shown := m.cfg.reportableValue(name, pgconf.QuoteSetting(value))
			out.Add(fsm.SettingOverridden.With(place, name, shown, why[name]))
		}
		return nil
	})
	return out, err
}

// checkSessionLibraries finds missing libraries that keep clients from logging in. PostgreSQL loads them at each login,
// except at the agent's.
func (m *Manager) checkSessionLibraries(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	rows, err := c.Query(ctx, `SELECT value, place FROM (
		(SELECT setting AS value, sourcefile || ' line ' || sourceline AS place FROM pg_file_settings
			WHERE lower(name) = 'session_preload_libraries' ORDER BY seqno DESC LIMIT 1)
		UNION ALL SELECT split_part(x, '=', 2), concat_ws(' ', 'ALTER', 'ROLE ' || coalesce(rolname, CASE setdatabase WHEN 0 THEN 'ALL' END), 'DATABASE ' || datname)
			FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase LEFT JOIN pg_roles r ON r.oid = s.setrole, unnest(setconfig) x
			WHERE x LIKE 'session_preload_libraries=%') found
		WHERE current_setting('dynamic_library_path') = '$libdir' ORDER BY place`)
	if err != nil {
		return nil, err
	}
	var value, place string
	_, err = pgx.ForEachRow(rows, []any{&value, &place}, func() error {
		if lacks := m.tools.Lacks(value); len(lacks) > 0 {
			shown := m.cfg.reportableValue("session_preload_libraries", strings.Join(lacks, ", "))
			out.Add(fsm.SessionLibraryMissing.With(shown, place))
		}
		return nil
	})
	return out, err
}

// checkReadOnly finds where default_transaction_read_only is on. Clients that look for a writable server then find none.
func (m *Manager) checkReadOnly(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	rows, _ := c.Query(ctx, `SELECT coalesce(datname::text, ''), '', 0
			FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
			WHERE setrole = 0 AND EXISTS (SELECT FROM unnest(setconfig) x
				WHERE CASE WHEN x LIKE 'default_transaction_read_only=%' THEN split_part(x, '=', 2)::bool END)
		UNION ALL SELECT '', sourcefile, sourceline FROM pg_file_settings
			WHERE CASE WHEN lower(name) = 'default_transaction_read_only' AND applied AND sourcefile <> $1
				THEN setting::bool END
		ORDER BY 1, 2, 3`, m.cfg.managedFile()) // ForEachRow returns the error.
	var database, file string
	var line int
	_, err = pgx.ForEachRow(rows, []any{&database, &file, &line}, func() error {
		switch {
		case database != "":
			out.Add(fsm.ReadOnlyByDatabase.With(database))
		case file == "":
			out.Add(fsm.ReadOnlyByRole.With())
		case filepath.Base(file) == autoConf:
			out.Add(fsm.ReadOnlyByAlterSystem.With(file, line))
		default:
			out.Add(fsm.ReadOnlyByFile.With(file, line))
		}
		return nil
	})
	const name = "default_transaction_read_only"
	if pgconf.SameValue(m.settings(Conf{}).Parameters[name], "on") {
		out.Add(fsm.ReadOnlyByParameter.With(m.isClusterParameter(name)))
	}
	return out, err
}

// checkCollations finds databases whose text was sorted by another version of the C library or of ICU than this host
// has. PostgreSQL records a database's version from 15 on.
func (m *Manager) checkCollations(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	if m.tools.Version.Major() < 15 {
		return nil, nil
	}
	rows, err := c.Query(ctx, `SELECT string_agg(datname, ', ' ORDER BY datname), made, here FROM
		(SELECT datname, datcollversion AS made, pg_database_collation_actual_version(oid) AS here FROM pg_database WHERE datallowconn) d
		WHERE made <> here GROUP BY made, here ORDER BY made, here`)
	if err != nil {
		return nil, err
	}
	var names, made, here string
	_, err = pgx.ForEachRow(rows, []any{&names, &made, &here}, func() error {
		out.Add(fsm.CollationMismatch.With(names, made, here))
		return nil
	})
	return out, err
}
