package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestDivergedServerRejoins restarts former primaries that have WAL that no other node has.
func TestDivergedServerRejoins(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)

	c.Run("WAL that was never sent", func(t *testing.T) {
		old := c.WaitPrimary(0)
		s := old.WriteLocally()
		s.WaitWrites(1)
		old.FreezeSenders()
		s.WaitWrites(20)
		old.PowerOff()
		next := c.WaitPrimary(0, old)
		w.WaitAck()
		before := inode(t, old.DataDir())
		old.Start()
		c.WaitHealthy()
		if inode(t, old.DataDir()) != before {
			t.Error("the old primary was cloned, want a rewind")
		}
		waitSameNumbers(t, c, "local_numbers", old, next)
		if kept := listFiles(t, filepath.Join(old.Dir, "pg", "set-aside")); len(kept) == 0 {
			t.Error("the diverged WAL of the old primary was not set aside")
		}
	})

	c.Run("a row written in single-user mode", func(t *testing.T) {
		old := c.WaitPrimary(0)
		old.PowerOff()
		next := c.WaitPrimary(0, old)
		w.WaitAck()
		execSingleUser(t, old, "INSERT INTO local_numbers VALUES (-1)")
		old.Start()
		c.WaitHealthy()
		waitSameNumbers(t, c, "local_numbers", old, next)
		if have, err := next.Numbers("local_numbers"); err != nil || have[-1] {
			t.Errorf("the row that only the old directory had is on %s (%v)", next.Name, err)
		}
	})

	// Both servers create a timeline with the same number. PostgreSQL would follow the new primary, and pg_rewind would
	// find nothing to do.
	c.Run("promoted manually to the same timeline", func(t *testing.T) {
		old := c.WaitPrimary(0)
		old.PowerOff()
		next := c.WaitPrimary(0, old)
		w.WaitAck()
		promoteManually(t, old, "INSERT INTO local_numbers VALUES (-2)")
		before := inode(t, old.DataDir())
		old.Start()
		c.WaitHealthy()
		if inode(t, old.DataDir()) == before {
			t.Error("the old primary was not cloned, but only a clone is safe")
		}
		waitSameNumbers(t, c, "local_numbers", old, next)
		aside, _ := filepath.Glob(old.DataDir() + ".set-aside-*")
		if len(aside) != 1 || inode(t, aside[0]) != before {
			t.Errorf("the old directory was not set aside: %v", aside)
		}
		c.Eventually("list mentions the data set aside", func() error {
			if r := others(nodes, old)[0].CLI("list"); !strings.Contains(r.Out, "set") {
				return fmt.Errorf("list prints:\n%s%s", r.Out, r.Err)
			}
			return nil
		})
	})
	w.Check()
	waitSameTimeline(t, c)
}

// TestStandbyFollowsWithoutAgent restarts the primary twice while a standby's agent is down. That standby's server
// follows both timelines by itself. It must rejoin without a clone, even after its host has lost power.
func TestStandbyFollowsWithoutAgent(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	primary := c.WaitPrimary(0)
	standby := others(nodes, primary)[0]
	before := inode(t, standby.DataDir())
	standby.Kill9(cluster.Agent)
	for range 2 {
		if r := primary.CLI("restart", "--node", primary.Name, "--yes"); r.Code != 0 {
			t.Fatalf("restart prints:\n%s%s", r.Out, r.Err)
		}
		w.WaitAck()
	}
	primary.Exec(cluster.Database, "CREATE TABLE late AS SELECT 1::bigint AS n")
	waitSameNumbers(t, c, "late", primary, standby)
	standby.PowerOff()
	standby.Start()
	c.WaitHealthy()
	require.Equal(t, before, inode(t, standby.DataDir()), "the standby was cloned")
	require.Contains(t, standby.Log(), "R298")
	w.Check()
	waitSameTimeline(t, c)
}

func waitSameNumbers(t *testing.T, c *cluster.Cluster, table string, a, b *cluster.Node) {
	t.Helper()
	c.Eventually(fmt.Sprintf("%s and %s have the same %s", a.Name, b.Name, table), func() error {
		x, err := a.Numbers(table)
		if err != nil {
			return err
		}
		y, err := b.Numbers(table)
		if err != nil {
			return err
		}
		for n := range y {
			if !x[n] {
				return fmt.Errorf("%s is missing %d", a.Name, n)
			}
		}
		if len(x) != len(y) {
			return fmt.Errorf("%s has %d rows, %s has %d", a.Name, len(x), b.Name, len(y))
		}
		return nil
	})
}

func listFiles(t *testing.T, dir string) (out []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			out = append(out, path)
		}
		return err
	})
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	return out
}

// runPGTool runs a PostgreSQL program as PostgreSQL's account, and returns its output.
func runPGTool(t *testing.T, stdin, name string, args ...string) string {
	t.Helper()
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, tools.Path(name), args...)
	cmd.SysProcAttr, cmd.Dir, cmd.Stdin = cluster.AsPostgres(t), "/", strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// removeLockFiles removes the lock files of a killed server. They stay valid until init has reaped the postmaster.
func removeLockFiles(n *cluster.Node) {
	sockets, _ := filepath.Glob(filepath.Join(n.Dir, "run", ".s.PGSQL.*.lock"))
	for _, file := range append(sockets, filepath.Join(n.DataDir(), "postmaster.pid")) {
		_ = os.Remove(file)
	}
}

// execSingleUser runs a statement in single-user mode, which bypasses Matriarch and replication.
func execSingleUser(t *testing.T, n *cluster.Node, sql string) {
	t.Helper()
	removeLockFiles(n)
	_ = os.Remove(filepath.Join(n.DataDir(), "standby.signal"))
	out := runPGTool(t, sql+"\n", "postgres", "--single", "-D", n.DataDir(), "-c", "synchronous_standby_names=",
		cluster.Database)
	if strings.Contains(out, "ERROR") {
		t.Fatal(out)
	}
}

// promoteManually starts the server of a stopped node without Matriarch, promotes it, runs a statement, and stops it.
func promoteManually(t *testing.T, n *cluster.Node, sql string) {
	t.Helper()
	removeLockFiles(n)
	hba := filepath.Join(n.Dir, "run", "hand.conf")
	//nolint:gosec // PostgreSQL's account must read the file.
	require.NoError(t, os.WriteFile(hba, []byte("local all all trust\n"), 0o644))
	//nolint:gosec // PostgreSQL's account must read the file.
	require.NoError(t, os.WriteFile(filepath.Join(n.DataDir(), "standby.signal"), nil, 0o644))
	opts := fmt.Sprintf("-c listen_addresses= -c port=6432 -c unix_socket_directories=%[1]s/run -c hba_file=%[2]s "+
		"-c primary_conninfo= -c synchronous_standby_names= -c hot_standby=on", n.Dir, hba)
	runPGTool(t, "", "pg_ctl", "start", "-w", "-D", n.DataDir(), "-l", filepath.Join(n.Dir, "run", "hand.log"), "-o",
		opts)
	runPGTool(t, "", "pg_ctl", "promote", "-w", "-D", n.DataDir())
	runPGTool(t, "", "psql", "-X", "-h", filepath.Join(n.Dir, "run"), "-p", "6432", "-U", "postgres", "-d",
		cluster.Database, "-v", "ON_ERROR_STOP=1", "-c", sql)
	runPGTool(t, "", "pg_ctl", "stop", "-w", "-m", "fast", "-D", n.DataDir())
}

// TestPrimaryLostDuringTimelineSwitch loses a restarted primary while its standbys receive the first segment of its new
// timeline. They have no WAL of that timeline yet, but an incomplete second copy of the WAL before it.
func TestPrimaryLostDuringTimelineSwitch(t *testing.T) {
	const rows, received = 10000, 128 << 10 // The rows fill a third of the smallest segment of these tests.
	full.Only(t)
	c, nodes := startThreeNodes(t)
	old := c.WaitPrimary(0)
	mustRun(t, old, "config", "set", "on_crash=stay")
	old.Exec(cluster.Database, "SELECT pg_switch_wal()",
		fmt.Sprintf("CREATE TABLE kept AS SELECT generate_series(1, %d)", rows))
	segmentSize := uint64(query[int64](t, old, "SELECT pg_size_bytes(current_setting('wal_segment_size'))"))
	position := fsm.LSN(query[int64](t, old, "SELECT (pg_current_wal_lsn() - '0/0')::int8"))
	timeline := c.GroupState(0).LastPromotion().Timeline
	segmentPath := func(n *cluster.Node, tl fsm.Timeline) string {
		return filepath.Join(n.DataDir(), host.WALDirName, pgformat.SegmentName(tl, position, segmentSize))
	}
	segment, err := os.ReadFile(segmentPath(old, timeline))
	require.NoError(t, err)
	clear(segment[received:])
	standbys, inodes := others(nodes, old), map[*cluster.Node]uint64{}
	for _, n := range standbys { // A walreceiver cannot continue a file that is read-only.
		owner, err := os.Stat(n.DataDir())
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(segmentPath(n, timeline+1), segment, 0o400))
		require.NoError(t, os.Chown(segmentPath(n, timeline+1), int(osuser.Owner(owner)), -1))
		inodes[n] = inode(t, n.DataDir())
	}

	old.Kill9(cluster.Postmaster)
	for _, n := range standbys {
		c.Eventually(n.Name+" requests the new timeline", func() error {
			log, err := os.ReadFile(filepath.Join(n.Dir, "postgresql.log"))
			if !bytes.Contains(log, []byte(filepath.Base(segmentPath(n, timeline+1))+`": Permission denied`)) {
				return errors.Join(err, errors.New("its walreceiver has not opened the segment"))
			}
			return nil
		})
	}
	old.PowerOff()
	for _, n := range standbys {
		require.NoError(t, os.Chmod(segmentPath(n, timeline+1), 0o600))
	}
	waitNumber(c, c.WaitPrimary(0, old), "SELECT count(*) FROM kept", rows)
	old.Start()
	c.WaitHealthy()
	for _, n := range standbys {
		require.Equal(t, inodes[n], inode(t, n.DataDir()), "%s was cloned", n.Name)
	}
}
