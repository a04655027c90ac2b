package pgformat

import (
	"fmt"
	"regexp"
	"strings"

	"matriarch/fsm"
)

// ParseWALFileName parses the name of a file that PostgreSQL archives: a complete or partial WAL segment, a timeline
// history file or a backup history file. segSize is the WAL segment size in bytes.
func ParseWALFileName(name string, segSize uint64) (fsm.WALFile, error) {
	if tl, ok := ParseHistoryName(name); ok {
		return fsm.WALFile{Kind: fsm.TimelineHistory, Timeline: tl}, nil
	}
	base, more, _ := strings.Cut(name, ".")
	tl, start, ok := ParseSegmentName(base, segSize)
	f := fsm.WALFile{Timeline: tl, Start: start, End: start + fsm.LSN(segSize)}
	switch {
	case !ok:
	case more == "" && name == base:
		f.Kind = fsm.Segment
	case more == "partial":
		f.Kind = fsm.Partial
	case backupHistorySuffix.MatchString(more):
		f.Kind = fsm.BackupHistory
	}
	if f.Kind == "" {
		return fsm.WALFile{}, fmt.Errorf("%q is not a WAL file name", name)
	}
	return f, nil
}

var backupHistorySuffix = regexp.MustCompile(`^[0-9A-F]{8}\.backup$`)

// ExpandCommand replaces the placeholders in an archive_command or restore_command as PostgreSQL does: %f by name, %p
// by path, and %% by a percent sign. %r is replaced by restart, the name of the WAL file with the last restartpoint.
func ExpandCommand(template, name, path, restart string) string {
	return strings.NewReplacer("%%", "%", "%f", name, "%p", path, "%r", restart).Replace(template)
}

var stanzaOption = regexp.MustCompile(`--stanza[= ]+["']?([\w.-]{1,100})(["'\s]|$)`)

// FindStanza reports whether an archive_command calls pgBackRest, by the test that pgBackRest itself uses. The stanza
// is empty unless the command names it literally.
func FindStanza(archiveCommand string) (stanza string, callsPgBackRest bool) {
	if found := stanzaOption.FindStringSubmatch(archiveCommand); found != nil {
		stanza = found[1]
	}
	return stanza, strings.Contains(archiveCommand, "pgbackrest")
}
