package pgwal_test

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/pgtest"
)

// blockedArchiveCommand sets up an archive_command that fails until the file open exists. The command then appends its
// arguments to the file list.
func blockedArchiveCommand(t *testing.T) (edit func(*host.Config), open, list string) {
	t.Helper()
	dir := pgtest.OpenDir(t)
	if err := os.Chmod(dir, 0o777); err != nil { //nolint:gosec // PostgreSQL's account writes the list.
		t.Fatal(err)
	}
	open, list = filepath.Join(dir, "open"), filepath.Join(dir, "list")
	return func(c *host.Config) { c.WALClient = "test -e " + open + " && echo >>" + list }, open, list
}

// fillSegments completes the given number of WAL segments.
func fillSegments(n *pgtest.Node, segments int) {
	n.T.Helper()
	for range segments {
		n.SQL("SELECT pg_logical_emit_message(false, 'x', 'x')")
		n.SQL("SELECT pg_switch_wal()")
	}
}

func listReady(n *pgtest.Node) []string {
	n.T.Helper()
	u, err := n.WAL.Unarchived()
	n.Must(err)
	if len(u.Names) > 0 == u.Oldest.IsZero() {
		n.T.Errorf("%q have been ready since %s", u.Names, u.Oldest)
	}
	return u.Names
}

// TestWALWaitsForTheArchive checks that a member retains the WAL that is not archived yet, and that a clone copies this
// WAL.
func TestWALWaitsForTheArchive(t *testing.T) {
	edit, open, list := blockedArchiveCommand(t)
	p := pgtest.Primary(t, edit)
	const query = "SELECT current_setting('archive_mode') || ' ' || " +
		"current_setting('archive_command') || current_setting('restore_command')"
	if got := pgtest.Value[string](p, query); got != "always true" {
		t.Errorf("without an archive: %s", got)
	}
	p.Apply(pgtest.Archiving)
	fillSegments(p, 3)
	unarchived := listReady(p)
	if len(unarchived) < 3 {
		t.Fatalf("only %q are ready for archiving", unarchived)
	}

	s := pgtest.NewNode(t, edit)
	_, err := p.Slots.EnsureMembers(p.Ctx(), []string{pgformat.SlotName(s.Member())})
	p.Must(err)
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: p.Upstream(s, pgtest.Epoch(1))}, false, nil))
	copied := listReady(s)
	for _, name := range unarchived {
		want, err := os.ReadFile(filepath.Join(p.Host.DataDir, host.WALDirName, name))
		p.Must(err)
		got, err := os.ReadFile(filepath.Join(s.Host.DataDir, host.WALDirName, name))
		if err != nil || !slices.Equal(got, want) || !slices.Contains(copied, name) {
			t.Errorf("the clone has %d bytes of %s (%v), and its ready files are %q", len(got), name, err, copied)
		}
	}

	// A file without an archive status is still archived. A file that is marked as done is not.
	status := func(name, kind string) string {
		return filepath.Join(p.Host.DataDir, host.WALDirName, pgwal.StatusDir, name+kind)
	}
	p.Must(os.Remove(status(unarchived[0], pgwal.ReadySuffix)))
	p.Must(p.WAL.MarkArchived([]string{unarchived[1], "not there"}))
	_, err = os.Stat(status(unarchived[1], pgwal.DoneSuffix))
	require.NoError(t, err)
	p.Must(p.WAL.MarkReady(func(name string) bool { return slices.Contains(unarchived, name) }))
	if d := cmp.Diff(slices.Delete(slices.Clone(unarchived), 1, 2), listReady(p)[:len(unarchived)-1]); d != "" {
		t.Error(d)
	}
	p.Must(os.WriteFile(open, nil, 0o600))
	fillSegments(p, 1) // This wakes PostgreSQL's archiver, which sleeps after failures.
	p.Eventually("archives all files", func(pgmanager.Observation) bool { return len(listReady(p)) == 0 })
	archived, err := os.ReadFile(list)
	p.Must(err)
	if text := string(archived); !strings.Contains(text, "push "+unarchived[0]) ||
		strings.Contains(text, "push "+unarchived[1]) {
		t.Errorf("archived files:\n%s", text)
	}
}

// TestListen checks that Listen creates a missing directory and replaces the socket of an earlier agent. Closing the
// earlier listener does not remove its successor's socket.
func TestListen(t *testing.T) {
	n := pgtest.NewNode(t)
	path := filepath.Join(n.Host.SocketDir, "s")
	if n.WAL.SocketExists(path) {
		t.Error("the socket exists before Listen")
	}
	old, err := n.WAL.Listen(path)
	n.Must(err)
	next, err := n.WAL.Listen(path)
	n.Must(err)
	defer next.Close()
	n.Must(old.Close())
	c, err := net.Dial("unix", path)
	require.NoError(t, err)
	require.True(t, n.WAL.SocketExists(path))
	n.Must(c.Close())
}

// TestResolvePath checks that paths outside the data directory are refused.
func TestResolvePath(t *testing.T) {
	m := pgmanager.Assemble(&host.Host{DataDir: "/data"})
	for path, want := range map[string]string{
		"pg_wal/RECOVERYXLOG": "/data/pg_wal/RECOVERYXLOG",
		"/data/pg_wal/x":      "/data/pg_wal/x",
		"../x":                "",
		"/etc/x":              "",
		"/data/../x":          "",
	} {
		if got, err := m.WAL.ResolvePath(path); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v", path, got, err)
		}
	}
}
