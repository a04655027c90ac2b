package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// PostgreSQL loads pg_hba.conf entirely or not at all, so one invalid line would keep the members' lines out of force
// and the server from starting. Leaving the line out would pass its clients on to later lines. Matriarch therefore
// writes a reject rule in the line's place, until the line loads again (decision 93).

// accessRules is the state of the generated pg_hba.conf and pg_ident.conf.
type accessRules struct {
	mu          sync.Mutex          // guards the fields up to the blank line; never held during a query
	wanted      *pgconf.HBA         // the last Apply's rules, without the user's lines; nil before the first Apply
	refused     map[string]bool     // the user's lines of pg_hba.conf that PostgreSQL has refused
	patterns    map[string]bool     // whether PostgreSQL compiles each regular expression of pg_ident.conf
	unchecked   []string            // regular expressions that are not in patterns yet
	files       map[string][]string // for each of the user's lines in the file, the files that the line reads
	written     []string            // the lines of the generated pg_hba.conf
	adoptedNote string              // reports the invalid lines in the pg_hba.conf of an adopted server

	report atomic.Pointer[accessReport]
}

// accessReport is the part of an Observation that describes the access rules.
type accessReport struct {
	lockout string
	rules   []pgconf.Rule
}

// maxReportedLines bounds the report, which is part of the replicated state.
const maxReportedLines = 5

var errRefusedLine = errors.New("PostgreSQL refuses it, and its log has the reason")

// clientLines returns the user's lines of pg_hba.conf: those of the node's file, or else the cluster's.
func (m *Manager) clientLines() []string {
	if len(m.cfg.HBA) == 0 {
		return m.clusterParameters().HBA
	}
	return m.cfg.HBA
}

// writeAccessRules writes pg_hba.conf and pg_ident.conf, and reports whether one changed. It reads the files that the
// user's lines name each time. A nil wanted keeps the rules of the last Apply.
func (m *Manager) writeAccessRules(wanted *pgconf.HBA) (changed bool, err error) {
	a := &m.access
	a.mu.Lock()
	defer a.mu.Unlock()
	if wanted != nil {
		a.wanted = wanted
	}
	if a.wanted == nil {
		return false, nil
	}
	hba := *a.wanted
	var problems []string
	hba.Lines, problems = m.replaceInvalidRules()
	// A line that PostgreSQL has not been asked about may be why the last start failed.
	hba.Apart = hba.Apart && m.unanswered.Load()
	content := pgconf.RenderHBA(hba)
	hbaChanged, hbaErr := m.keepIfChanged(m.cfg.hbaFile(), content, readable)
	a.written = strings.Split(string(content), "\n")

	identMaps, mapProblems := m.loadableMaps()
	ident := pgconf.RenderIdent(m.cfg.Superuser, []string{"root", m.os.Name}, identMaps)
	identChanged, identErr := m.keepIfChanged(m.cfg.identFile(), ident, readable)

	adopted, adoptedErr := readAdopted(m.cfg)
	if adopted.HBAFile != "" { // The server does not read the generated files before its next start.
		problems, mapProblems = nil, nil
	}
	problems = append(problems, mapProblems...)
	if a.adoptedNote != "" {
		problems = append(problems, a.adoptedNote)
	}
	if extra := len(problems) - maxReportedLines; extra > 0 {
		problems = append(problems[:maxReportedLines], fmt.Sprintf("%d more lines do not load", extra))
	}
	report := &accessReport{lockout: strings.Join(problems, "; "), rules: m.rulesInForce(adopted.HBAFile)}
	if old := a.report.Swap(report); report.lockout != "" && (old == nil || old.lockout != report.lockout) {
		m.log.Error("access rules do not load", "reason", report.lockout)
	}
	return hbaChanged || identChanged, errors.Join(hbaErr, identErr, adoptedErr)
}

// replaceInvalidRules returns the user's lines with reject rules in place of those that do not load, and a sentence
// about each replaced line.
func (m *Manager) replaceInvalidRules() (lines, problems []string) {
	a, all := &m.access, m.clientLines()
	maps.DeleteFunc(a.refused, func(line string, _ bool) bool { return !slices.Contains(all, line) })
	a.files = map[string][]string{}
	reader := authReader{as: m.os}
	for _, line := range all {
		reader.read = nil
		_, err := reader.expandLine(line, m.cfg.RunDir)
		if err == nil && a.refused[line] {
			err = errRefusedLine
		}
		if err == nil {
			lines, a.files[line] = append(lines, line), reader.read
			continue
		}
		rules, clients := pgconf.RejectInstead(line)
		lines = append(lines, rules...)
		problems = append(problems, fmt.Sprintf(
			"%s are rejected unless an earlier line admits them, because the line %q of pg_hba.conf does not load (%v)",
			clients, fsm.ParseAuthLine(line).WithoutOptions(), err))
	}
	return lines, problems
}

// rulesInForce returns the rules of the server's pg_hba.conf, with the contents of the files that they name. It returns
// nil if no rule trusts an address. adoptedHBA is empty unless the server still reads its own file.
func (m *Manager) rulesInForce(adoptedHBA string) []pgconf.Rule {
	lines, dir := m.access.written, m.cfg.RunDir
	if adoptedHBA != "" {
		if own, err := clientLines(m.os, adoptedHBA); err == nil {
			lines, dir = own, filepath.Dir(adoptedHBA)
		}
	}
	var rules []pgconf.Rule
	reader := authReader{as: m.os}
	for _, rule := range pgconf.ParseRules(lines) {
		expanded, _ := reader.expand(rule.Line, dir, 0) // A line that does not load admits no client.
		for _, line := range expanded {
			rules = append(rules, pgconf.Rule{Line: line, Label: rule.Label})
		}
	}
	if !slices.ContainsFunc(rules, pgconf.Rule.TrustsAddress) {
		return nil
	}
	return rules
}

// refusedRule is a row of pg_hba_file_rules that did not load.
type refusedRule struct {
	File    string // empty for the server's hba_file
	Line    int
	Message string
}

// refusedRulesSQL goes by the type, because PostgreSQL refuses some lines without a message, and loads a hostssl line
// despite its message. Only PostgreSQL 16 and later have the column file_name.
const refusedRulesSQL = `SELECT coalesce(nullif(to_jsonb(r) ->> 'file_name', current_setting('hba_file')), ''),
	line_number, coalesce(error, '') FROM pg_hba_file_rules r WHERE type IS NULL`

// checkAccessRules asks the running server which lines it cannot load, replaces these, and signals the server if that
// changes a file.
func (m *Manager) checkAccessRules(ctx context.Context, c *pgx.Conn, pid int) error {
	a := &m.access
	a.mu.Lock()
	written, unchecked := a.written, a.unchecked
	a.mu.Unlock()
	var hbaFile string
	if err := c.QueryRow(ctx, "SELECT current_setting('hba_file')").Scan(&hbaFile); err != nil {
		return fmt.Errorf("check the access rules: %w: %w", ErrUnverified, err)
	}
	rows, _ := c.Query(ctx, refusedRulesSQL) // CollectRows returns the error.
	refused, err := pgx.CollectRows(rows, pgx.RowToStructByPos[refusedRule])
	patterns, patternErr := compilePatterns(ctx, c, unchecked)
	if err := errors.Join(err, patternErr); err != nil {
		return fmt.Errorf("check the access rules: %w: %w", ErrUnverified, err)
	}
	a.mu.Lock()
	hadNote, rewritten := a.adoptedNote != "", !slices.Equal(written, a.written)
	maps.Copy(a.patterns, patterns)
	if !rewritten {
		m.recordRefusedRules(hbaFile, refused)
	}
	a.mu.Unlock()
	if rewritten { // The line numbers may be those of either file.
		return m.checkAccessRules(ctx, c, pid)
	}
	if len(refused) == 0 && len(patterns) == 0 && !hadNote {
		return nil
	}
	changed, err := m.writeAccessRules(nil)
	if repaired := hadNote && len(refused) == 0; changed || repaired {
		err = errors.Join(err, m.hangUp(pid))
	}
	return err
}

// recordRefusedRules finds the user's lines that the refused rows come from.
func (m *Manager) recordRefusedRules(hbaFile string, refused []refusedRule) {
	a := &m.access
	a.adoptedNote = ""
	if hbaFile != m.cfg.hbaFile() {
		if len(refused) > 0 {
			file := resolvePath(filepath.Dir(hbaFile), refused[0].File)
			if refused[0].File == "" {
				file = hbaFile
			}
			a.adoptedNote = fmt.Sprintf("PostgreSQL keeps its former rules, and clients and members that only a newer "+
				"line admits are rejected, because line %d of %s does not load", refused[0].Line, file)
		}
		return
	}
	for _, row := range refused {
		for line, files := range a.files {
			inFile := slices.Contains(files, filepath.Clean(row.File))
			if !inFile && (row.File != "" || row.Line > len(a.written) || a.written[row.Line-1] != line) {
				continue
			}
			a.refused[line] = true
			if len(files) == 0 { // Otherwise the message may quote a file.
				m.log.Error("PostgreSQL refuses a line of pg_hba.conf",
					"line", fsm.ParseAuthLine(line).WithoutOptions(), "error", row.Message)
			}
		}
	}
}

// MaintainAccessRules puts lines that load again back into force, and replaces lines that have stopped loading.
func (m *Manager) MaintainAccessRules(ctx context.Context) error {
	pid, running := m.RunningPostmaster()
	if !running {
		return nil
	}
	retryErr := m.retryRefusedRules(ctx)
	changed, err := m.writeAccessRules(nil)
	if changed {
		err = errors.Join(err, m.hangUp(pid))
	}
	return errors.Join(retryErr, err, m.withConn(ctx, "check the access rules", func(c *pgx.Conn) error {
		return m.checkAccessRules(ctx, c, pid)
	}))
}

// retryRefusedRules forgets the refusals that a trial start does not repeat. A file may have been corrected, or the
// name of a RADIUS server may resolve again.
func (m *Manager) retryRefusedRules(ctx context.Context) error {
	a := &m.access
	a.mu.Lock()
	lines := slices.Sorted(maps.Keys(a.refused))
	a.mu.Unlock()
	for _, line := range lines {
		refused, err := m.validateRules(ctx, []string{line})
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
