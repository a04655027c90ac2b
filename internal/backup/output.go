package backup

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// A tool repeats what it finds in the repository, which other hosts can write. The checks in this file apply to every
// tool, before its output becomes an argument, a path or a part of the replicated state.

const (
	maxListedBackups = 20000
	maxMessage       = 1000 // characters of a message about a backup or a repository
)

// validLabel matches a label that is neither an option nor a path, and means nothing to a shell.
var validLabel = regexp.MustCompile(`^[A-Za-z0-9][\w.:+@=-]{0,127}$`)

// checkBackups returns an error for an invalid label or too many backups, and shortens their messages.
func checkBackups(backups []Backup) error {
	if len(backups) > maxListedBackups {
		return fmt.Errorf("the repository has %d backups, and at most %d are supported", len(backups), maxListedBackups)
	}
	for i, b := range backups {
		if !validLabel.MatchString(b.Label) {
			return fmt.Errorf("backup label %.140q is invalid: a label begins with a letter or a digit, "+
				"and has at most 128 letters, digits and characters of _.:+@=-", b.Label)
		}
		backups[i].Failed = shortenMessage(b.Failed)
	}
	return nil
}

// shortenMessage returns the start of a tool's message as one line.
func shortenMessage(message string) string {
	return strings.Join(strings.Fields(fmt.Sprintf("%.*s", maxMessage, message)), " ")
}

// Segments leaves out every name that is not that of a WAL segment.
func (s checkedTool) Segments(ctx context.Context) ([]string, error) {
	names, err := s.Tool.Segments(ctx)
	return slices.DeleteFunc(names, func(name string) bool { return !segment.MatchString(name) }), err
}

// Tablespaces returns an error unless each tablespace has an OID and an absolute path without control characters.
func (s checkedTool) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	spaces, err := s.Tool.Tablespaces(ctx, label)
	for oid, dir := range spaces {
		_, invalid := strconv.ParseUint(oid, 10, 32)
		if invalid != nil || !filepath.IsAbs(dir) || strings.ContainsFunc(dir, unicode.IsControl) {
			return nil, fmt.Errorf("backup %s has the invalid tablespace %.300q: want an OID and an absolute path",
				label, oid+"="+dir)
		}
	}
	return spaces, err
}
