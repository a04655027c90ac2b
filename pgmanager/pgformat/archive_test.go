package pgformat

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestParseWALFileName(t *testing.T) {
	const size = 16 << 20
	for name, want := range map[string]fsm.WALFile{
		"000000020000000100000003": {
			Kind: fsm.Segment, Timeline: 2, Start: 0x1_03000000, End: 0x1_04000000,
		},
		"0000000200000001000000FF": {
			Kind: fsm.Segment, Timeline: 2, Start: 0x1_FF000000, End: 0x2_00000000,
		},
		"000000020000000100000003.partial": {
			Kind: fsm.Partial, Timeline: 2, Start: 0x1_03000000, End: 0x1_04000000,
		},
		"000000020000000100000003.00000028.backup": {
			Kind: fsm.BackupHistory, Timeline: 2, Start: 0x1_03000000, End: 0x1_04000000,
		},
		"0000001A.history": {Kind: fsm.TimelineHistory, Timeline: 26},
	} {
		got, err := ParseWALFileName(name, size)
		d := cmp.Diff(want, got)
		require.NoError(t, err, name)
		require.Empty(t, d, name)
	}
	for _, bad := range []string{
		"", ".", "000000020000000100000003.", "000000020000000100000003.gz", "000000020000000100000003.part",
		"00000002.backup", "0000000200000001000001FF",
		"../000000020000000100000003", "000000020000000100000003.0000/../x.backup",
	} {
		f, err := ParseWALFileName(bad, size)
		require.Error(t, err, "%q: %+v", bad, f)
	}
}

// TestExpandCommand checks that an archive_command is expanded as PostgreSQL expands it, including unknown
// placeholders.
func TestExpandCommand(t *testing.T) {
	for template, want := range map[string]string{
		"cp %p /a/%f":      "cp pg_wal/F /a/F",
		"get %f %p -r %r":  "get F pg_wal/F -r R",
		"date +%%Y %%f %f": "date +%Y %f F",
		"50% %x %":         "50% %x %",
		"%%%f":             "%F",
	} {
		if got := ExpandCommand(template, "F", "pg_wal/F", "R"); got != want {
			t.Errorf("%s: %s, want %s", template, got, want)
		}
	}
}

// TestQuoteCommandArg checks that a quoted argument passes unchanged through PostgreSQL's expansion and the shell.
func TestQuoteCommandArg(t *testing.T) {
	for _, word := range []string{"/usr/bin/matriarch", "/it's here/%f 100%%", "a $(b) `c` \\ \"d\"", "x'\\''y"} {
		command := ExpandCommand("printf %%s "+QuoteCommandArg(word), "F", "P", "R")
		out, err := exec.CommandContext(t.Context(), "/bin/sh", "-c", command).Output()
		require.NoError(t, err, word)
		require.Equal(t, word, string(out), word)
	}
}

func TestFindStanza(t *testing.T) {
	for command, want := range map[string]string{
		"pgbackrest --stanza=pg-citus1 archive-push %p":         "pg-citus1 true",
		"/usr/bin/pgbackrest archive-push %p --stanza 'main.1'": "main.1 true",
		"pgbackrest --stanza=db$N archive-push %p":              " true",
		"pgbackrest archive-push %p":                            " true",
		"wal-g wal-push %p":                                     " false",
	} {
		if stanza, calls := FindStanza(command); fmt.Sprint(stanza, " ", calls) != want {
			t.Errorf("%s: got %q and %t, want %q", command, stanza, calls, want)
		}
	}
}
