package pgmanager

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// handing has PostgreSQL hand its log to a client that takes none before open is there, and lists what it took.
func handing(t *testing.T) (edit func(*Config), open, list string) {
	t.Helper()
	dir := openDir(t)
	if err := os.Chmod(dir, 0o777); err != nil { //nolint:gosec // PostgreSQL's account writes the list
		t.Fatal(err)
	}
	open, list = filepath.Join(dir, "open"), filepath.Join(dir, "list")
	return func(c *Config) { c.LogClient = "test -e " + open + " && echo >>" + list }, open, list
}

var keeping = Conf{Phase: pgconf.Members, Nodes: everyone, Archive: "a tool"}

// fill ends segments of the log.
func (n *node) fill(segments int) {
	n.t.Helper()
	for range segments {
		n.sql("SELECT pg_logical_emit_message(false, 'x', 'x')")
		n.sql("SELECT pg_switch_wal()")
	}
}

func (n *node) waiting() []string {
	n.t.Helper()
	u, err := n.Unarchived()
	n.must(err)
	if len(u.Names) > 0 == u.Oldest.IsZero() {
		n.t.Errorf("%q wait since %s", u.Names, u.Oldest)
	}
	return u.Names
}

// TestLogWaitsForTheArchive: a member keeps what the archive lacks, and a clone has it, too.
func TestLogWaitsForTheArchive(t *testing.T) {
	edit, open, list := handing(t)
	p := primary(t, edit)
	if got := value[string](p, "SELECT current_setting('archive_mode') || ' ' || current_setting('archive_command') || current_setting('restore_command')"); got != "always true" {
		t.Errorf("without an archive: %s", got)
	}
	p.apply(keeping)
	p.fill(3)
	lacks := p.waiting()
	if len(lacks) < 3 {
		t.Fatalf("only %q wait", lacks)
	}

	s := newNode(t, edit)
	_, err := p.EnsureSlots(p.ctx(), []string{pgconf.SlotName(s.id)})
	p.must(err)
	s.must(s.Clone(s.ctx(), p.upstream(s, epoch(1)), false, nil))
	copied := s.waiting()
	for _, name := range lacks {
		want, err := os.ReadFile(filepath.Join(p.cfg.DataDir, walDir, name))
		p.must(err)
		got, err := os.ReadFile(filepath.Join(s.cfg.DataDir, walDir, name))
		if err != nil || !slices.Equal(got, want) || !slices.Contains(copied, name) {
			t.Errorf("the clone has %d bytes of %s (%v), and %q wait there", len(got), name, err, copied)
		}
	}

	// What nobody has marked is handed in all the same, what is done is not.
	status := func(name, kind string) string { return filepath.Join(p.cfg.DataDir, walDir, statusDir, name+kind) }
	p.must(os.Remove(status(lacks[0], ready)))
	p.must(p.Archived([]string{lacks[1], "not there"}))
	if _, err := os.Stat(status(lacks[1], done)); err != nil {
		t.Error(err)
	}
	p.must(p.HandInAgain(func(name string) bool { return slices.Contains(lacks, name) }))
	if d := cmp.Diff(slices.Delete(slices.Clone(lacks), 1, 2), p.waiting()[:len(lacks)-1]); d != "" {
		t.Error(d)
	}
	p.must(os.WriteFile(open, nil, 0o600))
	p.fill(1) // its archiver sleeps after failures
	p.eventually("hands everything in", func(Observation) bool { return len(p.waiting()) == 0 })
	took, err := os.ReadFile(list)
	p.must(err)
	if text := string(took); !strings.Contains(text, "push "+lacks[0]) || strings.Contains(text, "push "+lacks[1]) {
		t.Errorf("handed in:\n%s", text)
	}
}

// TestSkip: a promotion does not use the number of a timeline that is taken, and nobody is kept from following.
func TestSkip(t *testing.T) {
	p := primary(t)
	s, u := clone(t, p, epoch(1)), clone(t, p, epoch(1))
	taken := []fsm.Timeline{3, 4}
	s.must(s.Skip(taken))
	s.end(syscall.SIGINT) // no promotion came
	s.follow(p, epoch(1))

	alone := Conf{Phase: pgconf.Members, Nodes: everyone}
	s.apply(alone)
	u.apply(alone)
	p.end(syscall.SIGINT)
	for range 2 { // it may be repeated
		s.must(s.Skip(taken))
	}
	s.promote()
	if tl, parent, _ := s.promotionPoint(); tl != 5 || parent != 2 {
		t.Fatalf("timeline %d, from %d", tl, parent)
	}
	s.must(s.SetLineage(map[fsm.Timeline]fsm.Epoch{2: epoch(1), 5: epoch(2)}))
	s.must(s.EnsureRoles(s.ctx()))
	s.fill(1)
	for range 2 { // after a restart it streams before it has replayed up to the fork again
		u.follow(s, epoch(2))
		u.eventually("reaches the new timeline", func(o Observation) bool { return o.Timeline == 5 })
		u.end(syscall.SIGINT)
	}
}

// TestListenForLog: the folder may be new, the socket of an agent that was killed there, and one that ends leaves its successor's.
func TestListenForLog(t *testing.T) {
	n := newNode(t)
	path := filepath.Join(n.cfg.SocketDir, "s")
	if n.Listens(path) {
		t.Error("it is there already")
	}
	old, err := n.ListenForLog(path)
	n.must(err)
	next, err := n.ListenForLog(path)
	n.must(err)
	defer next.Close()
	n.must(old.Close())
	c, err := net.Dial("unix", path)
	if err != nil || !n.Listens(path) {
		t.Fatal(err)
	}
	n.must(c.Close())
}

// TestInData: PostgreSQL says where a file is to go, and it goes nowhere else.
func TestInData(t *testing.T) {
	m := &Manager{cfg: Config{DataDir: "/data"}}
	for path, want := range map[string]string{"pg_wal/RECOVERYXLOG": "/data/pg_wal/RECOVERYXLOG", "/data/pg_wal/x": "/data/pg_wal/x", "../x": "", "/etc/x": "", "/data/../x": ""} {
		if got, err := m.InData(path); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v", path, got, err)
		}
	}
}

// TestTwoPromotionsInOneSegment: a standby that has missed both catches up.
func TestTwoPromotionsInOneSegment(t *testing.T) {
	p := primary(t)
	s := clone(t, p, epoch(1))
	s.end(syscall.SIGINT)
	p.sql("CREATE TABLE public.missed AS SELECT 1")
	for range 2 {
		p.end(syscall.SIGQUIT) // a clean shutdown would end the segment
		p.start()
		p.promote()
	}
	_, err := p.Tend(p.ctx(), true)
	p.must(err)
	s.follow(p, epoch(3))
	s.eventually("reaches the newest timeline", func(o Observation) bool { return o.Timeline == 4 })
}

func TestArchiveTimeout(t *testing.T) {
	own := keeping
	own.Given.Parameters = map[string]string{"archive_timeout": "0"}
	for want, w := range map[string]Conf{"": {}, "60s": keeping, "0": own} {
		if got := (Config{}).settings(w).Managed()["archive_timeout"]; got != want {
			t.Errorf("archive_timeout is %q, want %q", got, want)
		}
	}
}
