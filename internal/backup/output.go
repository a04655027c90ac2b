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

	"matriarch/internal/util/message"
)

// A backup tool's output is untrusted, because it comes from the repository, which other hosts can write. The checks in
// this file apply to every tool, before its output is used as an argument or a path, or enters the replicated state.

const (
	maxListedBackups = 20000
	maxMessageLength = 1000 // characters of a message about a backup or a repository
)

// validLabel matches a safe backup label: one that cannot be taken for an option or a path, and has no shell
// metacharacters.
var validLabel = regexp.MustCompile(`^[A-Za-z0-9][\w.:+@=-]{0,127}$`)

// checkBackups returns an error if a label is invalid or if there are too many backups. It also truncates each backup's
// failure message.
func checkBackups(backups []Backup) error {
	if len(backups) > maxListedBackups {
		return fmt.Errorf("the repository has %d backups, and at most %d are supported", len(backups), maxListedBackups)
	}
	for i, b := range backups {
		if !validLabel.MatchString(b.Label) {
			return message.Errorf("backup label %.140q is invalid:"+
				"\nDETAIL: a label must start with a letter or a digit, and contain at most 128 letters, digits and "+
				"characters from _.:+@=-", b.Label)
		}
		backups[i].Failed = shortenMessage(b.Failed)
	}
	return nil
}

// shortenMessage truncates a backup tool's message and joins its lines into one.
func shortenMessage(message string) string {
	return strings.Join(strings.Fields(fmt.Sprintf("%.*s", maxMessageLength, message)), " ")
}

// Segments returns the tool's list of archived WAL segments, without the entries that are not valid segment names.
func (s checkedTool) Segments(ctx context.Context) ([]string, error) {
	names, err := s.Tool.Segments(ctx)
	return slices.DeleteFunc(names, func(name string) bool { return !segmentPattern.MatchString(name) }), err
}

// Tablespaces returns the tablespaces of a backup as the tool lists them. It returns an error unless each tablespace
// has a numeric OID and an absolute path without control characters.
func (s checkedTool) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	spaces, err := s.Tool.Tablespaces(ctx, label)
	for oid, dir := range spaces {
		_, invalid := strconv.ParseUint(oid, 10, 32)
		if invalid != nil || !filepath.IsAbs(dir) || strings.ContainsFunc(dir, unicode.IsControl) {
			return nil, fmt.Errorf("backup %s has an invalid tablespace: expected an OID and an absolute path", label)
		}
	}
	return spaces, err
}
