package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// maxValidations is how many calls of Judge may run or wait on one node. It exceeds admin.MaxConflictRetries, the
// number of concurrent changes that all complete.
const maxValidations = 64

// validationQueue lets one validation run at a time, because each holds a superuser's session and starts programs.
type validationQueue struct {
	running chan struct{} // holds one token while a validation runs
	callers atomic.Int32
}

// acquire waits until no other validation runs. The caller must call release unless there is an error.
func (q *validationQueue) acquire(ctx context.Context) (release func(), err error) {
	if q.callers.Add(1) > maxValidations {
		q.callers.Add(-1)
		return nil, errors.New("too many validations of parameters are waiting on this node: try again later")
	}
	select {
	case q.running <- struct{}{}:
		return func() { <-q.running; q.callers.Add(-1) }, nil
	case <-ctx.Done():
		q.callers.Add(-1)
		return nil, fmt.Errorf("wait for another validation of parameters: %w", context.Cause(ctx))
	}
}

// refusedLine returns the refusal of a line of pg_hba.conf or pg_ident.conf.
func refusedLine(file, line, reason string) Change {
	return Change{Name: file, Then: line, Refused: reason}
}

// lineExpander is authReader.expandLine or expandMap.
type lineExpander func(reader *authReader, text, dir string) ([]fsm.AuthLine, error)

// checkNamedFiles expands all lines of next under one size limit, as writing the file does. It returns the added lines
// that pass, and the refusals of the lines that fail unless they fail in old too.
func (m *Manager) checkNamedFiles(
	file string, old, next []string, expand lineExpander,
) (passed []string, refused []Change) {
	failed := map[string]bool{}
	reader := &authReader{as: m.os}
	for _, line := range old {
		_, err := expand(reader, line, m.cfg.RunDir)
		failed[line] = err != nil
	}
	reader = &authReader{as: m.os}
	for _, line := range next {
		_, err := expand(reader, line, m.cfg.RunDir)
		switch failedBefore, existed := failed[line]; {
		case fsm.IsDefaultLine(line), failedBefore, existed && err == nil:
		case err == nil:
			passed = append(passed, line)
		case existed: // The caller may have no right to see this line's options.
			refused = append(refused, refusedLine(file, fsm.ParseAuthLine(line).WithoutOptions(), err.Error()))
		default:
			refused = append(refused, refusedLine(file, line, err.Error()))
		}
	}
	return passed, refused
}

// validateRules returns the lines of pg_hba.conf that do not load after a change from old to next. PostgreSQL reads a
// line only after the files that the line names have been checked. No reason quotes the contents of a file.
func (m *Manager) validateRules(ctx context.Context, old, next []string) ([]Change, error) {
	readable, refused := m.checkNamedFiles("pg_hba.conf", old, next, (*authReader).expandLine)
	more, err := m.findRefusedRules(ctx, readable)
	return append(refused, more...), err
}

// maxRefusedRules bounds the trial starts of one validation.
const maxRefusedRules = 10

// findRefusedRules bisects lines with trial starts, and returns the first lines that PostgreSQL refuses.
func (m *Manager) findRefusedRules(ctx context.Context, lines []string) ([]Change, error) {
	if len(lines) == 0 {
		return nil, nil
	}
	reason, err := m.tryRules(ctx, lines)
	switch {
	case err != nil || reason == "":
		return nil, err
	case len(lines) > 1:
		refused, err := m.findRefusedRules(ctx, lines[:len(lines)/2])
		if err != nil || len(refused) >= maxRefusedRules {
			return refused, err
		}
		more, err := m.findRefusedRules(ctx, lines[len(lines)/2:])
		return append(refused, more...), err
	case fsm.ParseAuthLine(lines[0]).ReadsFiles():
		reason = "PostgreSQL refuses the line; its message is not shown, because it may quote a file"
	}
	return []Change{refusedLine("pg_hba.conf", lines[0], reason)}, nil
}

// hbaNotLoaded is the last message of a start with an invalid pg_hba.conf.
var hbaNotLoaded = regexp.MustCompile(`^FATAL: +could not load .*pg_hba\.conf`)

// tryRules has a trial start load lines. It returns PostgreSQL's message if they do not load, and "" if they do.
func (m *Manager) tryRules(ctx context.Context, lines []string) (reason string, err error) {
	rebased := make([]string, len(lines))
	for i, line := range lines {
		rebased[i] = pgconf.RebaseAuthLine(line, m.cfg.RunDir)
	}
	message := "PostgreSQL refuses the line"
	err = m.tryStart(ctx, nil, rebased, func(text string) {
		if logged, ok := strings.CutPrefix(text, "LOG:"); ok {
			message = strings.TrimSpace(logged)
		} else if hbaNotLoaded.MatchString(text) {
			reason = message
		}
	})
	switch {
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	case reason != "" || err == nil || goesOn.MatchString(err.Error()):
		return reason, nil
	case slices.ContainsFunc(lines, func(l string) bool { return fsm.ParseAuthLine(l).ReadsFiles() }):
		err = errors.New("the trial start of PostgreSQL failed") // The output may quote a file.
	}
	return "", fmt.Errorf("validate the lines of pg_hba.conf: %w", err)
}

// namesInputFile matches the parameters whose value is a file that PostgreSQL reads to its end.
var namesInputFile = regexp.MustCompile(`^(ssl_.*_file|krb_server_keyfile)$`)

// checkInputFile returns why PostgreSQL must not open the file that a parameter names, and "" if it may. A missing file
// is left to PostgreSQL, which may not need it.
func (m *Manager) checkInputFile(name, value string) string {
	if value == "" || !namesInputFile.MatchString(name) {
		return ""
	}
	_, err := m.os.ReadFile(resolvePath(m.cfg.DataDir, strings.TrimPrefix(value, "FILE:")), mostConf)
	if errors.Is(err, account.ErrNotRegular) || errors.Is(err, account.ErrTooLarge) {
		return fmt.Sprintf("it must name a regular file of at most %d MB", mostConf>>20)
	}
	return ""
}
