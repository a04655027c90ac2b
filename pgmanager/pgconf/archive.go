package pgconf

import (
	"fmt"
	"regexp"
	"strings"

	"matriarch/fsm"
)

// ParseWALFileName reads the name of a file that PostgreSQL archives. segSize is in bytes.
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

// ExpandCommand renders an archive_command or restore_command as PostgreSQL does: %f is the file's name, %p its path, %r the
// name of the file from which recovery would start again, %% a percent sign.
func ExpandCommand(template, name, path, restart string) string {
	return strings.NewReplacer("%%", "%", "%f", name, "%p", path, "%r", restart).Replace(template)
}
