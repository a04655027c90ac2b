package pgwal_test

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/pgtest"
)

// handing has PostgreSQL hand its log to a client that takes none before open is there, and lists what it took.
func handing(t *testing.T) (edit func(*host.Config), open, list string) {
	t.Helper()
	dir := pgtest.OpenDir(t)
	if err := os.Chmod(dir, 0o777); err != nil { //nolint:gosec // PostgreSQL's account writes the list
		t.Fatal(err)
	}
	open, list = filepath.Join(dir, "open"), filepath.Join(dir, "list")
	return func(c *host.Config) { c.WALClient = "test -e " + open + " && echo >>" + list }, open, list
}

// fill ends segments of the log.
func fill(n *pgtest.Node, segments int) {
	n.T.Helper()
	for range segments {
		n.SQL("SELECT pg_logical_emit_message(false, 'x', 'x')")
		n.SQL("SELECT pg_switch_wal()")
	}
}

func waiting(n *pgtest.Node) []string {
	n.T.Helper()
	u, err := n.WAL.Unarchived()
	n.Must(err)
	if len(u.Names) > 0 == u.Oldest.IsZero() {
		n.T.Errorf("%q wait since %s", u.Names, u.Oldest)
	}
	return u.Names
}

// TestWALWaitsForTheArchive: a member keeps what the archive lacks, and a clone has it, too.
func TestWALWaitsForTheArchive(t *testing.T) {
	edit, open, list := handing(t)
	p := pgtest.Primary(t, edit)
	if got := pgtest.Value[string](p, "SELECT current_setting('archive_mode') || ' ' || current_setting('archive_command') || current_setting('restore_command')"); got != "always true" {
		t.Errorf("without an archive: %s", got)
	}
	p.Apply(pgtest.Archiving)
	fill(p, 3)
	lacks := waiting(p)
	if len(lacks) < 3 {
		t.Fatalf("only %q wait", lacks)
	}

	s := pgtest.NewNode(t, edit)
	_, err := p.Slots.EnsureMembers(p.Ctx(), []string{pgconf.SlotName(s.ID)})
	p.Must(err)
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: p.Upstream(s, pgtest.Epoch(1))}, false, nil))
	copied := waiting(s)
	for _, name := range lacks {
		want, err := os.ReadFile(filepath.Join(p.Host.DataDir, host.WALDirName, name))
		p.Must(err)
		got, err := os.ReadFile(filepath.Join(s.Host.DataDir, host.WALDirName, name))
		if err != nil || !slices.Equal(got, want) || !slices.Contains(copied, name) {
			t.Errorf("the clone has %d bytes of %s (%v), and %q wait there", len(got), name, err, copied)
		}
	}

	// What nobody has marked is handed in all the same, what is done is not.
	status := func(name, kind string) string {
		return filepath.Join(p.Host.DataDir, host.WALDirName, pgwal.StatusDir, name+kind)
	}
	p.Must(os.Remove(status(lacks[0], pgwal.ReadySuffix)))
	p.Must(p.WAL.MarkArchived([]string{lacks[1], "not there"}))
	if _, err := os.Stat(status(lacks[1], pgwal.DoneSuffix)); err != nil {
		t.Error(err)
	}
	p.Must(p.WAL.MarkReady(func(name string) bool { return slices.Contains(lacks, name) }))
	if d := cmp.Diff(slices.Delete(slices.Clone(lacks), 1, 2), waiting(p)[:len(lacks)-1]); d != "" {
		t.Error(d)
	}
	p.Must(os.WriteFile(open, nil, 0o600))
	fill(p, 1) // its archiver sleeps after failures
	p.Eventually("hands everything in", func(pgmanager.Observation) bool { return len(waiting(p)) == 0 })
	took, err := os.ReadFile(list)
	p.Must(err)
	if text := string(took); !strings.Contains(text, "push "+lacks[0]) || strings.Contains(text, "push "+lacks[1]) {
		t.Errorf("handed in:\n%s", text)
	}
}

// TestListen: the folder may be new, the socket of an agent that was killed there, and one that ends leaves its successor's.
func TestListen(t *testing.T) {
	n := pgtest.NewNode(t)
	path := filepath.Join(n.Host.SocketDir, "s")
	if n.WAL.SocketExists(path) {
		t.Error("it is there already")
	}
	old, err := n.WAL.Listen(path)
	n.Must(err)
	next, err := n.WAL.Listen(path)
	n.Must(err)
	defer next.Close()
	n.Must(old.Close())
	c, err := net.Dial("unix", path)
	if err != nil || !n.WAL.SocketExists(path) {
		t.Fatal(err)
	}
	n.Must(c.Close())
}

// TestResolvePath: PostgreSQL says where a file is to go, and it goes nowhere else.
func TestResolvePath(t *testing.T) {
	m := pgmanager.Assemble(&host.Host{Config: host.Config{DataDir: "/data"}})
	for path, want := range map[string]string{"pg_wal/RECOVERYXLOG": "/data/pg_wal/RECOVERYXLOG", "/data/pg_wal/x": "/data/pg_wal/x", "../x": "", "/etc/x": "", "/data/../x": ""} {
		if got, err := m.WAL.ResolvePath(path); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v", path, got, err)
		}
	}
}
