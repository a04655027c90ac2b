package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// archiveDir is a WAL archive as in PostgreSQL's manual: a directory, and an archive_command that refuses to overwrite
// a file.
type archiveDir struct {
	c   *cluster.Cluster
	dir string
}

func newArchiveDir(c *cluster.Cluster) archiveDir {
	c.T.Helper()
	f := archiveDir{c, filepath.Join(c.Dir, "archive")}
	require.NoError(c.T, os.MkdirAll(f.dir, 0o755))
	uid, gid := cluster.IDs(c.T, "postgres")
	if os.Getuid() == 0 {
		require.NoError(c.T, os.Chown(f.dir, int(uid), int(gid)))
	}
	t := c.T
	manual(t, "An archive_command of your own").run(c.Nodes[0], "/mnt/wal", f.dir, "test ! -f",
		"test ! -e "+f.dir+"/blocked && test ! -f")
	return f
}

func (f archiveDir) setBlocked(on bool) {
	f.c.T.Helper()
	path := filepath.Join(f.dir, "blocked")
	err := os.Remove(path)
	if on {
		err = os.WriteFile(path, nil, 0o644)
	}
	require.NoError(f.c.T, err)
}

// checkComplete returns an error if the archive is missing a segment between two LSNs in the history of the group's
// newest timeline.
func (f archiveDir) checkComplete(from, to fsm.LSN) error {
	const size = cluster.SmallWALSegmentMB << 20
	g := f.c.GroupState(0)
	for at := from - from%size; at+size <= to; at += size {
		found := false
		entries, err := os.ReadDir(f.dir)
		if err != nil {
			return err
		}
		for _, e := range entries {
			file, err := pgformat.ParseWALFileName(e.Name(), size)
			if _, all := g.InHistory(file); err == nil && file.Kind == fsm.Segment && file.Start == at && all {
				found = true
			}
		}
		if !found {
			return fmt.Errorf("the archive is missing %s in the history of timeline %d", at, g.Archived.Timeline)
		}
	}
	return nil
}

func currentLSN(t *testing.T, n *cluster.Node) fsm.LSN {
	t.Helper()
	text, err := cluster.Query[string](n, "postgres", "SELECT pg_current_wal_lsn()::text")
	require.NoError(t, err)
	at, err := fsm.ParseLSN(text)
	require.NoError(t, err)
	return at
}

// writeSegments writes the given number of WAL segments.
func writeSegments(n *cluster.Node, segments int) {
	for range segments {
		n.Exec("postgres", "SELECT pg_logical_emit_message(false, 'x', repeat('x', 100000))", "SELECT pg_switch_wal()")
	}
}

// waitStandbysCaughtUp waits until both standbys of the primary have replayed its WAL. A switchover is refused while
// its candidate is more than 16 MB behind.
func waitStandbysCaughtUp(c *cluster.Cluster, primary *cluster.Node) {
	c.T.Helper()
	waitNumber(c, primary, "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn >= pg_current_wal_flush_lsn()", 2)
}

// TestArchive checks that failovers and switchovers leave no gap in the WAL archive, and that no segment fails to be
// archived permanently.
func TestArchive(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	const refuses = "cannot archive WAL"
	arch := newArchiveDir(c)
	first := c.WaitPrimary(0)
	writeSegments(first, 2)
	from := currentLSN(t, first)
	c.Eventually("the first segments are archived",
		func() error { return checkListOutput(t, first, "the archive is ", true) })
	complete := func(t *testing.T) {
		t.Helper()
		p := c.WaitPrimary(0)
		writeSegments(p, 1)
		to := currentLSN(t, p)
		c.Eventually("the archive has everything", func() error { return arch.checkComplete(from, to) })
		c.Eventually("list reports no archiving failure", func() error { return checkListOutput(t, p, refuses, false) })
		for _, n := range nodes { // No standby may be stuck on a file that is already archived.
			waitNumber(c, n, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'", 0)
		}
	}
	c.RunAll(cluster.Subtest{Name: "the primary is lost", Run: func(t *testing.T) {
		p := c.WaitPrimary(0)
		arch.setBlocked(true)
		writeSegments(p, 5)
		for _, n := range nodes {
			c.Eventually("list reports that archiving fails", func() error {
				return checkListOutput(t, n, refuses, true)
			})
		}
		c.Eventually("list reports the archive lag", func() error { return checkListOutput(t, p, " MB behind", true) })
		c.Eventually("the alert's metric rises", func() error {
			age, _ := readMetric(t, p, "matriarch_archive_oldest_waiting_seconds")
			return checkAbove(age, 1)
		})
		p.PowerOff()
		c.WaitPrimary(0, p)
		arch.setBlocked(false)
		p.Start()
		c.WaitHealthy()
		complete(t)
	}}, cluster.Subtest{Name: "switchovers", Run: func(t *testing.T) {
		arch.setBlocked(true)
		for range 2 {
			p := c.WaitPrimary(0)
			writeSegments(p, 3)
			waitStandbysCaughtUp(c, p)
			if r := p.CLI("switchover", "--group", "0", "--yes"); r.Code != 0 {
				t.Fatalf("%s%s", r.Out, r.Err)
			}
			c.WaitHealthy()
		}
		arch.setBlocked(false)
		complete(t)
	}}, cluster.Subtest{Name: "two primaries are lost in a row", Run: func(t *testing.T) {
		arch.setBlocked(true)
		p := c.WaitPrimary(0)
		writeSegments(p, 3)
		p.PowerOff()
		next := c.WaitPrimary(0, p)
		next.PowerOff()
		p.Start()
		next.Start()
		c.WaitHealthy()
		arch.setBlocked(false)
		complete(t)
	}})
	for _, n := range nodes {
		if log := n.Log(); strings.Contains(log, "panic") {
			t.Errorf("%s: %s", n.Name, log)
		}
	}
}
