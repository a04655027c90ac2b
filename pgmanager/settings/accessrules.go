package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// AccessRules generates pg_hba.conf and pg_ident.conf. It replaces or omits the user's invalid lines, so that
// PostgreSQL can always load both files.
type AccessRules struct {
	host     *host.Host
	sessions *host.Sessions
	files    *Files
	startup  *Startup

	mu           sync.Mutex          // guards the fields up to the blank line; never held during a query
	template     *pgformat.HBA       // the rules of the last Applier.Apply, without the user's lines; initially nil
	refused      map[string]bool     // the user's lines of pg_hba.conf that PostgreSQL has refused
	patterns     map[string]bool     // whether PostgreSQL compiles each regular expression of pg_ident.conf
	newPatterns  []string            // regular expressions that are not in patterns yet
	ruleFiles    map[string][]string // for each of the user's lines in the file, the files that the line reads
	written      []string            // the lines of the generated pg_hba.conf
	adoptedError fsm.Condition       // reports the invalid lines in the pg_hba.conf of an adopted server
	loaded       *accessReport       // the report at the last check that found no invalid line

	databases       atomic.Pointer[[]string] // the managed databases; initially nil
	report          atomic.Pointer[accessReport]
	failedLastCheck atomic.Bool // the last periodic check left a failing line in place
}

// NewAccessRules returns the generator of a server's pg_hba.conf and pg_ident.conf. The caller must create only one for
// each server.
func NewAccessRules(h *host.Host, sessions *host.Sessions, files *Files, startup *Startup) *AccessRules {
	return &AccessRules{
		host: h, sessions: sessions, files: files, startup: startup,
		refused: map[string]bool{}, patterns: map[string]bool{},
	}
}

// SetDatabases sets the databases to which the rules should admit clients. It takes effect at the next check.
func (a *AccessRules) SetDatabases(names []string) { a.databases.Store(&names) }

// PostgreSQL loads pg_hba.conf entirely or not at all. One invalid line would therefore block the rules for cluster
// members, and keep the server from starting. Omitting the line could let a later line admit its clients. So Matriarch
// writes a reject rule in its place until the line loads again (design/interfaces.md#access-rules).

// accessReport holds what the node reports about pg_hba.conf and pg_ident.conf.
type accessReport struct {
	Invalid fsm.Conditions // the lines that do not load
	lockout fsm.Condition  // zero unless the rules reject every TCP client of some database
	rules   []pgformat.Rule
	lines   []fsm.AuthLine // see ListLinesInForce
}

// maxReportedLines limits how many invalid lines a node reports, because the report is stored in the Raft state.
const maxReportedLines = 5

var (
	errRefusedLine = errors.New("PostgreSQL rejects the access rule")
	errRuleFailing = errors.New("a pg_hba.conf line that was valid before can no longer be loaded")
)

// failurePolicy says what to do with a pg_hba.conf line that was valid and no longer loads.
type failurePolicy int

const (
	replaceFailing failurePolicy = iota // A reject rule takes the line's place.
	keepFailing                         // Nothing changes, and the error is errRuleFailing.
)

// write regenerates pg_hba.conf and pg_ident.conf, and reports whether the server must reload. Each call rereads the
// files that the user's lines refer to. If template is nil, the previous template is used.
func (a *AccessRules) write(template *pgformat.HBA, policy failurePolicy) (changed bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if template != nil {
		a.template = template
	}
	if a.template == nil {
		return false, nil
	}
	hba := *a.template
	adopted, adoptedErr := host.ReadAdoptionRecord(a.host.Config)
	keepsOriginal := a.files.usesOriginalRules(adopted)
	lines, files, problems := a.replaceInvalidRules()
	for line := range a.ruleFiles {
		if _, loads := files[line]; !loads && policy == keepFailing && !keepsOriginal {
			return false, errRuleFailing
		}
	}
	hba.Lines, a.ruleFiles = lines, files
	// If the last start failed, an unvalidated line of the user's may be the cause.
	hba.OmitClientRules = hba.OmitClientRules && a.startup.startUnconfirmed.Load()
	content := pgformat.RenderHBA(hba)
	hbaChanged, hbaErr := a.host.UpdateRunFile(a.host.HBAFile(), content, host.PostgresReadable)
	a.written = strings.Split(string(content), "\n")

	identMaps, mapProblems := a.loadableMaps()
	accounts := []string{"root", a.host.Account.Name}
	ident := pgformat.RenderIdent(a.host.Superuser, a.host.ReplicationUser, accounts, identMaps)
	identChanged, identErr := a.host.UpdateRunFile(a.host.IdentFile(), ident, host.PostgresReadable)

	lockout := hba.DescribeLockout(*cmp.Or(a.databases.Load(), new([]string)))
	if adopted.HBAFile != "" { // The server does not read the generated files before its next start.
		mapProblems = nil
		changed, adoptedErr = a.files.writeAdoptedBlock(adopted, hba, keepsOriginal)
	}
	allLines := a.written
	dir := a.host.RunDir
	if keepsOriginal { // Matriarch has taken over a running server that still uses the lines of its own pg_hba.conf.
		problems, lockout = nil, fsm.Condition{}
		if own, err := ReadClientRules(a.host.Account, adopted.HBAFile); err == nil {
			hba.Lines = nil
			allLines = append(strings.Split(string(pgformat.RenderAdoptedHBA(hba)), "\n"), own...)
			dir = filepath.Dir(adopted.HBAFile)
		}
	}
	problems.Add(mapProblems...)
	problems.Add(a.adoptedError)
	if extra := len(problems) - maxReportedLines; extra > 0 {
		problems = append(problems[:maxReportedLines], fsm.MoreAccessRulesFail.With(extra))
	}
	report := &accessReport{Invalid: problems, lockout: lockout, rules: a.expandRules(allLines, dir)}
	if !hba.OmitClientRules || keepsOriginal {
		for _, rule := range report.rules {
			report.lines = append(report.lines, rule.Line)
		}
	}
	rulesChanged := a.publishReport(report)
	return changed || hbaChanged || identChanged || rulesChanged, errors.Join(hbaErr, identErr, adoptedErr)
}

// ListLinesInForce returns the lines of the server's pg_hba.conf, with their references to files expanded. It returns
// nil while the lines for clients are unknown or omitted.
func (a *AccessRules) ListLinesInForce() []fsm.AuthLine {
	return cmp.Or(a.report.Load(), new(accessReport)).lines
}

// publishReport stores the invalid lines and the current pg_hba.conf rules for the node's status report. It returns
// true if the rules have changed. The caller must then reload the server even if the generated file is unchanged,
// because the change may come from an included file. The caller must hold a.mu.
func (a *AccessRules) publishReport(r *accessReport) (rulesChanged bool) {
	if !slices.ContainsFunc(r.rules, pgformat.Rule.TrustsAddress) { // They serve only to find trust lines.
		r.rules = nil
	}
	if a.adoptedError.Code != "" && a.loaded != nil { // PostgreSQL keeps its former rules.
		r.lines = a.loaded.lines
		if a.loaded.rules != nil {
			r.rules = a.loaded.rules
		}
	}
	old := a.report.Swap(r)
	if len(r.Invalid) > 0 && (old == nil || !slices.Equal(old.Invalid, r.Invalid)) {
		a.host.Log.Error("PostgreSQL could not load some access rules (pg_hba.conf lines)",
			"reason", fmt.Sprint(r.Invalid))
	}
	return old != nil && !reflect.DeepEqual(old.rules, r.rules)
}

// replaceInvalidRules returns the user's pg_hba.conf lines, with reject rules in place of the invalid lines. files maps
// each valid line to the files that it refers to. problems has a condition for each replaced line.
func (a *AccessRules) replaceInvalidRules() (lines []string, files map[string][]string, problems fsm.Conditions) {
	all := a.files.ConfiguredRules()
	maps.DeleteFunc(a.refused, func(line string, _ bool) bool { return !slices.Contains(all, line) })
	files = map[string][]string{}
	reader := authReader{as: a.host.Account}
	for _, line := range all {
		reader.read = nil
		_, err := reader.expandLine(line, a.host.RunDir)
		if err == nil && a.refused[line] {
			err = errRefusedLine
		}
		if err == nil {
			lines, files[line] = append(lines, line), reader.read
			continue
		}
		rules, selector := pgformat.RejectInstead(line)
		lines = append(lines, rules...)
		problems.Add(fsm.HBALineInvalid.With(coded.AsSubject(selector), fsm.ParseAuthLine(line).WithoutOptions(), err))
	}
	return lines, files, problems
}

// expandRules returns the rules of a pg_hba.conf in dir, with @file references and includes expanded.
func (a *AccessRules) expandRules(lines []string, dir string) []pgformat.Rule {
	var rules []pgformat.Rule
	reader := authReader{as: a.host.Account}
	for _, rule := range pgformat.ParseRules(lines) {
		expanded, _ := reader.expand(rule.Line, dir, 0) // A line that does not load admits no client.
		for _, line := range expanded {
			rules = append(rules, pgformat.Rule{Line: line, Label: rule.Label})
		}
	}
	return rules
}

// refusedRule is a row of pg_hba_file_rules that did not load.
type refusedRule struct {
	File    string // empty for the server's hba_file
	Line    int
	Message string
}

// refusedRulesSQL selects the rows whose column type is null. The column error is unreliable: PostgreSQL refuses some
// lines without a message, and loads a hostssl line despite its message. The column file_name is new in PostgreSQL 16.
const refusedRulesSQL = `SELECT coalesce(nullif(to_jsonb(r) ->> 'file_name', current_setting('hba_file')), ''),
	line_number, coalesce(error, '') FROM pg_hba_file_rules r WHERE type IS NULL`

// check queries the running server for the pg_hba.conf lines and the pg_ident.conf regular expressions that it cannot
// load. It regenerates both files without them, and sends SIGHUP to the postmaster pid if a file has changed.
func (a *AccessRules) check(ctx context.Context, c *pgx.Conn, pid int, policy failurePolicy) error {
	a.mu.Lock()
	written, newPatterns := a.written, a.newPatterns
	a.mu.Unlock()
	var hbaFile string
	if err := c.QueryRow(ctx, "SELECT current_setting('hba_file')").Scan(&hbaFile); err != nil {
		return fmt.Errorf("could not verify the access rules: %w: %w", ErrUnverified, err)
	}
	rows, _ := c.Query(ctx, refusedRulesSQL)
	refused, err := pgx.CollectRows(rows, pgx.RowToStructByPos[refusedRule])
	patterns, patternErr := compilePatterns(ctx, c, newPatterns)
	if err := errors.Join(err, patternErr); err != nil {
		return fmt.Errorf("could not verify the access rules: %w: %w", ErrUnverified, err)
	}
	if policy == keepFailing && len(refused) > 0 && hbaFile == a.host.HBAFile() {
		return errRuleFailing
	}
	a.mu.Lock()
	hadAdoptedError, rewritten := a.adoptedError.Code != "", !slices.Equal(written, a.written)
	maps.Copy(a.patterns, patterns)
	if !rewritten {
		a.recordRefusedRules(hbaFile, refused)
	}
	a.mu.Unlock()
	if rewritten { // The file was rewritten during the query, so the line numbers are ambiguous.
		return a.check(ctx, c, pid, policy)
	}
	if len(refused) == 0 && len(patterns) == 0 && !hadAdoptedError {
		return nil
	}
	changed, err := a.write(nil, policy)
	if repaired := hadAdoptedError && len(refused) == 0; changed || repaired {
		err = errors.Join(err, a.host.Postmaster.SendSIGHUP(pid))
	}
	return err
}

// recordRefusedRules marks the user's lines that caused the failed rows of pg_hba_file_rules, so that the next write
// replaces them. The caller holds a.mu.
func (a *AccessRules) recordRefusedRules(hbaFile string, refused []refusedRule) {
	if report := a.report.Load(); report != nil && len(refused) == 0 && a.adoptedError.Code == "" {
		a.loaded = report
	}
	a.adoptedError = fsm.Condition{}
	if hbaFile != a.host.HBAFile() {
		if len(refused) > 0 {
			file := host.ResolvePath(filepath.Dir(hbaFile), cmp.Or(refused[0].File, hbaFile))
			a.adoptedError = fsm.AdoptedHBAInvalid.With(file, refused[0].Line)
		}
		return
	}
	for _, row := range refused {
		for line, files := range a.ruleFiles {
			inFile := slices.Contains(files, filepath.Clean(row.File))
			if !inFile && (row.File != "" || row.Line > len(a.written) || a.written[row.Line-1] != line) {
				continue
			}
			a.refused[line] = true
			// PostgreSQL's message may quote a file or an option.
			if rule := fsm.ParseAuthLine(line); len(files) == 0 && rule.WithoutOptions() == rule.String() {
				a.host.Log.Error("PostgreSQL could not load a line of pg_hba.conf",
					"line", rule.String(), "error", row.Message)
			}
		}
	}
}

// Maintain rechecks the user's pg_hba.conf lines, and is called periodically. It replaces invalid lines by reject
// rules, and restores lines that have become valid again. A line is replaced only if it fails in two consecutive calls,
// because a DNS lookup may fail once or a file may be half written. Between the two calls, PostgreSQL keeps the rules
// that it has already loaded.
func (a *AccessRules) Maintain(ctx context.Context) error {
	pid, running := a.host.Postmaster.Running()
	if !running {
		return nil
	}
	retryErr := a.retryRefusedRules(ctx)
	policy := keepFailing
	if a.failedLastCheck.Swap(false) {
		policy = replaceFailing
	}
	changed, err := a.write(nil, policy)
	if errors.Is(err, errRuleFailing) { // PostgreSQL must not open the line's files: one may be a FIFO.
		a.failedLastCheck.Store(true)
		return retryErr
	}
	if changed {
		err = errors.Join(err, a.host.Postmaster.SendSIGHUP(pid))
	}
	checkErr := a.sessions.WithPeriodicConn(ctx, "check the access rules", func(c *pgx.Conn) error {
		return a.check(ctx, c, pid, policy)
	})
	if errors.Is(checkErr, errRuleFailing) {
		a.failedLastCheck.Store(true)
		checkErr = nil
	}
	return errors.Join(retryErr, err, checkErr)
}

// retryRefusedRules retests each pg_hba.conf line that PostgreSQL has refused, by starting a temporary server with the
// line. A line that now loads is no longer marked as refused. This can happen if a file that the line refers to was
// corrected, or if the name of a RADIUS server resolves again.
func (a *AccessRules) retryRefusedRules(ctx context.Context) error {
	a.mu.Lock()
	lines := slices.Sorted(maps.Keys(a.refused))
	a.mu.Unlock()
	for _, line := range lines {
		refused, err := validateRules(ctx, a.host, nil, []string{line})
		if err != nil {
			return err
		}
		if len(refused) == 0 {
			a.mu.Lock()
			delete(a.refused, line)
			a.mu.Unlock()
		}
	}
	return nil
}
