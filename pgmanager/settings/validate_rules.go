package settings

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// lineExpander expands the @file references and includes in one line of pg_hba.conf or pg_ident.conf. Relative paths
// are resolved against dir.
type lineExpander func(reader *authReader, text, dir string) ([]fsm.AuthLine, error)

// checkNamedFiles checks that PostgreSQL can safely read the files that new lines of pg_hba.conf or pg_ident.conf refer
// to. The limit on the files' size applies to all lines together. The result passed lists the lines that are not in
// oldLines and pass the check. The result refused lists the lines that fail it, except those that already failed as
// part of oldLines.
func checkNamedFiles(
	h *host.Host, file string, oldLines, newLines []string, expand lineExpander,
) (passed []string, refused []Change) {
	failed := map[string]bool{}
	reader := &authReader{as: h.Account}
	for _, line := range oldLines {
		_, err := expand(reader, line, h.RunDir)
		failed[line] = err != nil
	}
	reader = &authReader{as: h.Account}
	for _, line := range newLines {
		_, err := expand(reader, line, h.RunDir)
		switch failedBefore, existed := failed[line]; {
		case fsm.IsDefaultLine(line), failedBefore, existed && err == nil:
		case err == nil:
			passed = append(passed, line)
		case existed: // The caller may have no right to see this line's options.
			line = fsm.ParseAuthLine(line).WithoutOptions()
			fallthrough
		default:
			refused = append(refused, Change{Name: file, New: line, Refused: err.Error()})
		}
	}
	return passed, refused
}

// validateRules returns a refusal for each pg_hba.conf line that would newly fail to load if newLines replaced
// oldLines. It checks the files that a line refers to before it lets PostgreSQL read the line. No reason quotes the
// contents of a file.
func validateRules(ctx context.Context, h *host.Host, oldLines, newLines []string) ([]Change, error) {
	readable, refused := checkNamedFiles(h, "pg_hba.conf", oldLines, newLines, (*authReader).expandLine)
	more, err := findRefusedRules(ctx, h, readable)
	return append(refused, more...), err
}

// maxRefusedRules bounds the trial starts of one validation.
const maxRefusedRules = 10

// findRefusedRules returns the first pg_hba.conf lines that PostgreSQL refuses. It finds them by bisection, and starts
// a temporary server for each step.
func findRefusedRules(ctx context.Context, h *host.Host, lines []string) ([]Change, error) {
	if len(lines) == 0 {
		return nil, nil
	}
	reason, err := tryRules(ctx, h, lines)
	switch {
	case err != nil || reason == "":
		return nil, err
	case len(lines) > 1:
		refused, err := findRefusedRules(ctx, h, lines[:len(lines)/2])
		if err != nil || len(refused) >= maxRefusedRules {
			return refused, err
		}
		more, err := findRefusedRules(ctx, h, lines[len(lines)/2:])
		return append(refused, more...), err
	case fsm.ParseAuthLine(lines[0]).ReadsFiles():
		reason = "PostgreSQL rejects the line; its error message is hidden, because it may quote the contents of a file"
	}
	return []Change{{Name: "pg_hba.conf", New: lines[0], Refused: reason}}, nil
}

// hbaNotLoaded is the last message of a start with an invalid pg_hba.conf.
var hbaNotLoaded = regexp.MustCompile(`^FATAL: +could not load .*pg_hba\.conf`)

// tryRules starts a temporary server with the given pg_hba.conf lines. It returns PostgreSQL's message if the lines do
// not load, and "" if they do.
func tryRules(ctx context.Context, h *host.Host, lines []string) (reason string, err error) {
	rebased := make([]string, len(lines))
	for i, line := range lines {
		rebased[i] = pgformat.RebaseAuthLine(line, h.RunDir)
	}
	message := "PostgreSQL rejects the line"
	err = runTrialServer(ctx, h, nil, rebased, func(text string) {
		if logged, ok := strings.CutPrefix(text, "LOG:"); ok {
			message = strings.TrimSpace(logged)
		} else if hbaNotLoaded.MatchString(text) {
			reason = message
		}
	})
	switch {
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	case reason != "" || err == nil || passedConfiguration.MatchString(err.Error()):
		return reason, nil
	case slices.ContainsFunc(lines, func(l string) bool { return fsm.ParseAuthLine(l).ReadsFiles() }):
		err = errors.New("the test start of PostgreSQL with these lines failed") // The output may quote a file.
	}
	return "", fmt.Errorf("could not validate the pg_hba.conf lines: %w", err)
}
