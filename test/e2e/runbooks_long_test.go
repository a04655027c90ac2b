package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

func firstStandby(c *cluster.Cluster) *cluster.Node { return others(c.Nodes, c.WaitPrimary(0))[0] }

// TestRunbooksForWarnings follows the runbooks for problems that are not urgent.
func TestRunbooksForWarnings(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	at := nodes[0]

	followRunbook(c, "settings", func(t *testing.T, o *operator) {
		n := firstStandby(c)
		editConfig(t, n, func(f *config.Config) { f.PostgreSQL.Parameters = map[string]string{"lock_timeout": "1h"} })
		mustRun(t, at, "reload", n.Name)
		o.waitProblem("settings-differ")
		o.runNext(at, "lock_timeout")
		o.with("NAME", "lock_timeout").with("VALUE", "1h").runNext(at)
		editConfig(t, n, func(f *config.Config) { f.PostgreSQL.Parameters = nil })
		o.runNext(at)
		o.waitResolved("settings-differ")
		c.WaitHealthy()
		mustRun(t, at, "config", "set", "--group", "0", "synchronous_node_count=3")
		o.waitProblem("too-few-standbys")
		o.runNext(at)
		o.waitResolved("too-few-standbys")
		c.WaitHealthy()
	})
	followRunbook(c, "unfinished-work", func(t *testing.T, o *operator) {
		n := firstStandby(c)
		mustRun(t, at, "config", "try", "--node", n.Name, "-p", "work_mem=9MB")
		o.waitProblem("trial")
		o.runNext(at, "work_mem")
		o.with("NODE", n.Name).runNext(at)
		o.waitResolved("trial")
		o.runNext(at, n.Name)
	})
	followRunbook(c, "node-warning", func(t *testing.T, o *operator) {
		n := firstStandby(c)
		walDisk{t: t}.sh("rm " + socketDir(t, n) + "/.s.PGSQL.*")
		o.waitProblem("login")
		o.with("NODE", n.Name).runNext(n)
		o.runNext(n, "m_")
		o.runNext(n)
		o.waitResolved("login")
		c.WaitHealthy()
	})
	followRunbook(c, "restart-pending", func(t *testing.T, o *operator) {
		began := time.Now()
		mustRun(t, at, "config", "set", "-p", "max_files_per_process=900", "--yes")
		waitListContains(c, at, "n1 needs a restart of PostgreSQL: max_files_per_process (also n2, n3)")
		// The start time is unknown after a change of Raft leader.
		if since := o.waitProblem("restart-pending").Since; !since.IsZero() && since.Before(began) {
			t.Errorf("the problem started at %s, not at %s", began, since)
		}
		o.runNext(at, "max_files_per_process")
		o.runNext(at)
		o.waitResolved("restart-pending")
		c.WaitHealthy()
	})
	followRunbook(c, "maintenance", func(t *testing.T, o *operator) {
		p := c.WaitPrimary(0)
		mustRun(t, at, "maintenance", "begin", "--yes", "--for", "1s")
		o.waitProblem("maintenance-overdue")
		runPgCtl(t, p, "stop")
		o.waitProblem("primary-stopped")
		o.runNext(at, "stopped")
		runPgCtl(t, p, "start")
		o.waitResolved("primary-stopped")
		o.runNext(at)
		o.waitResolved("maintenance-overdue")
		c.WaitHealthy()
	})
	followRunbook(c, "weak-fence", func(_ *testing.T, o *operator) {
		// This is the server that the previous subtest started manually.
		o.with("NODE", o.waitProblem("weak-fence").Node).runNext(at)
		o.waitResolved("weak-fence")
		c.WaitHealthy()
	})
	var cloned *cluster.Node
	followRunbook(c, "node-does-not-stream", func(t *testing.T, o *operator) {
		cloned = firstStandby(c)
		cloned.Interrupt()
		walDisk{t: t}.sh("rm " + cloned.DataDir() + "/pg_wal/????????????????????????")
		cloned.Start()
		waitListContains(c, at, cloned.Name+" is not streaming: starting")
		o.waitProblem("not-streaming")
		o.with("NODE", cloned.Name).runNext(at)
		o.runNext(cloned)
		o.runNext(at)
		o.waitResolved("not-streaming")
		c.WaitHealthy()
	})
	followRunbook(c, "set-aside", func(t *testing.T, o *operator) {
		o.waitProblem("set-aside")
		out := o.with("NODE", cloned.Name).runNext(at)
		dir := regexp.MustCompile(regexp.QuoteMeta(cloned.DataDir()) + `\.set-aside-[\w.-]*\w`).FindString(out)
		if dir == "" {
			t.Fatalf("status names no directory:\n%s", out)
		}
		o.with("DIRECTORY", dir).runNext(cloned)
		o.runNext(cloned)
		c.Eventually("the problem is resolved", func() error {
			return checkListOutput(t, at, cloned.Name+" has set aside", false)
		})
	})
}

// TestRunbooksForHosts follows the runbooks for a single faulty host while a client writes.
func TestRunbooksForHosts(t *testing.T) {
	full.Only(t)
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: needs root")
	}
	c, nodes := startThreeNodes(t)
	at, small := nodes[0], nodes[2]
	disk := mountWALDisk(t, c, small)
	w := c.Write(0)

	followRunbook(c, "disk-full", func(t *testing.T, o *operator) {
		movePrimaryTo(c, at)
		disk.t = t
		c.Eventually("list names the full disk", func() error {
			disk.fill(24) // The node makes room by removing old WAL, and the other program takes that room too.
			return checkListOutput(t, at, "is full", true)
		})
		o.waitProblem("node-unhealthy")
		o.runNext(small, disk.mountPoint)
		disk.freeSpace()
		o.runNext(small, "m_")
		o.runNext(small)
		o.waitResolved("node-unhealthy")
		c.WaitHealthy()
	})
	followRunbook(c, "unhealthy-host", func(t *testing.T, o *operator) {
		mustRun(t, at, "config", "set", "--group", "0", "failover_on_unhealthy=false", "early_failover=false")
		p := c.WaitPrimary(0)
		p.Freeze(cluster.Postmaster)
		o.waitProblem("primary-unhealthy")
		waitListContains(c, at, "failover_on_unhealthy")
		o.with("NODE", p.Name).runNext(at, "SIGCONT")
		o.runNext(at)
		c.WaitPrimary(0, p)
		o.waitResolved("primary-unhealthy")
		o.runNext(at)
		c.WaitHealthy()
	})
	// All nodes of the test share one clock, so the test cannot create clock skew.
	followRunbook(c, "clock", func(_ *testing.T, o *operator) {
		o.runNext(at, "UTC", "clock")
	})
	followRunbook(c, "node-down", func(t *testing.T, o *operator) {
		movePrimaryTo(c, at) // A former primary may need a clone, which cannot replace the mounted pg_wal.
		small.PowerOff()
		o.with("NODE", o.waitProblem("node-silent").Node).runNext(at, small.Name+" is not responding")
		o.runNext(small)
		c.WaitHealthy()
		o.runNext(small, "reachability")
		small.PowerOff()
		o.waitProblem("node-silent")
		o.with("NODE", small.Name).runNext(at)
		o.waitResolved("node-silent")
	})
	w.WaitAck()
	w.Check()
}

// TestRunbooksForOutages follows the runbooks for groups that do not accept writes.
func TestRunbooksForOutages(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	workers := c.Join(1, "w1", "w2")
	c.WaitHealthy()
	at := workers[0]
	// All five nodes remain Raft voters.
	mustRun(t, at, "config", "set", "dead_voter_after=1h")
	startAgain := func(all ...*cluster.Node) {
		for _, n := range all {
			n.Start()
		}
		c.WaitHealthy()
	}

	followRunbook(c, "paused", func(t *testing.T, o *operator) {
		mustRun(t, at, "config", "set", "--group", "0", "automatic_failover=false")
		o.waitProblem("paused")
		o.runNext(at, "automatic failover was turned off", "@")
		p := c.WaitPrimary(0)
		p.PowerOff()
		waitListContains(c, at, "group 0 has no primary")
		o.runNext(at)
		c.WaitPrimary(0, p)
		o.runNext(at)
		o.waitResolved("paused")
		startAgain(p)
	})
	followRunbook(c, "clients-fail", func(t *testing.T, o *operator) {
		p := c.WaitPrimary(1)
		p.Exec("postgres", "ALTER DATABASE app CONNECTION LIMIT 0")
		o.waitProblem("clients-fail")
		o.runNext(at, "too many connections for database")
		p.Exec("postgres", "ALTER DATABASE app CONNECTION LIMIT -1")
		o.waitResolved("clients-fail")
		if now := c.WaitPrimary(1); now != p {
			t.Errorf("%s has replaced %s, although a failover cannot remove the limit", now.Name, p.Name)
		}
	})
	followRunbook(c, "commits-wait", func(t *testing.T, o *operator) {
		mustRun(t, at, "config", "set", "--group", "1", "strict=true")
		p := c.WaitPrimary(1)
		standby := others(workers, p)[0]
		standby.PowerOff()
		o.waitProblem("commits-wait")
		o.with("G", "1").runNext(p, standby.Name)
		o.runNext(p)
		o.waitResolved("commits-wait")
		p.Exec("postgres", "CREATE TABLE committed_alone ()")
		startAgain(standby)
		o.runNext(p)
	})
	followRunbook(c, "no-primary", func(t *testing.T, o *operator) {
		loseTwo := func() (primary, standby, left *cluster.Node) {
			p := c.WaitPrimary(0)
			rest := others(nodes, p)
			cluster.PowerOff(t, p, rest[0])
			c.WaitState("the election waits for more nodes", checkElectionWaits)
			if o.waitProblem("no-primary").Since.IsZero() {
				t.Error("the problem has no start time")
			}
			return p, rest[0], rest[1]
		}
		p, standby, _ := loseTwo()
		o.runNext(at, "C310")
		o.runNext(standby)
		c.WaitPrimary(0, p)
		startAgain(p)
		p, standby, left := loseTwo()
		o.with("NODE", left.Name).runNext(at)
		c.WaitPrimary(0, p, standby)
		o.waitResolved("no-primary")
		startAgain(p, standby)
		mustRun(t, at, "config", "set", "--group", "0", "strict=auto")
	})
	followRunbook(c, "lost-majority", func(t *testing.T, o *operator) { recoverLostMajority(t, c, o) })
}

func recoverLostMajority(t *testing.T, c *cluster.Cluster, o *operator) {
	loseStandbys := func() (survivors, lost []*cluster.Node) {
		survivors = []*cluster.Node{c.WaitPrimary(0), c.WaitPrimary(1)}
		lost = others(c.Nodes, survivors...)
		cluster.PowerOff(t, lost...)
		o.waitProblem("no-leader")
		return survivors, lost
	}
	w := c.Write(0)
	survivors, lost := loseStandbys()
	o.runNext(survivors[0], lost[0].Name)
	o.runNext(lost[0])
	o.waitResolved("no-leader")
	o.repeatBlock().runNext(lost[1])
	o.repeatBlock().runNext(lost[2])
	c.WaitHealthy()
	w.WaitAck()

	survivors, lost = loseStandbys()
	o.runNext(survivors[0], "term", "index")
	o.repeatBlock().runNext(survivors[1])
	// The survivors' Raft logs differ by lease renewals at most.
	chosen := survivors[0]
	o.runNext(chosen)
	token := regexp.MustCompile(`mt1\.\S+`).FindString(o.runNext(chosen))
	o.with("ADDRESS", chosen.Peer()).with("TOKEN", token).runNext(survivors[1])
	for group, n := range survivors {
		if group > 0 {
			o.repeatBlock()
		}
		o.with("G", strconv.Itoa(group)).with("NODE", n.Name).runNext(chosen)
	}
	o.with("NODE", lost[0].Name).runNext(chosen)
	o.repeatBlock().with("NODE", lost[1].Name).runNext(chosen)
	o.repeatBlock().with("NODE", lost[2].Name).runNext(chosen)
	c.WaitHealthy()
	w.WaitAck()
	w.Check()
	if old, _ := filepath.Glob(filepath.Join(survivors[1].Dir, "raft/incarnation-*")); len(old) != 1 {
		t.Errorf("the old Raft log is not where the runbook says: %q", old)
	}
}

// TestRunbooksForBackups follows the runbooks for a Citus cluster with a WAL archive.
func TestRunbooksForBackups(t *testing.T) {
	full.Only(t)
	c := startGroupsWithBackups(t, []string{"w1"})
	at := c.Nodes[0]
	chmodRepository := func(t *testing.T, part string, mode os.FileMode) {
		dir := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), part, c.State().RepositoryName(0))
		require.NoError(t, os.Chmod(dir, mode))
	}
	lock := func(t *testing.T, what string) (release func()) {
		conn, err := c.WaitPrimary(0).Connect(t.Context(), cluster.Database)
		if err == nil {
			_, err = conn.Exec(t.Context(), "BEGIN; LOCK TABLE "+what)
		}
		require.NoError(t, err)
		return func() { _ = conn.Close(context.WithoutCancel(t.Context())) }
	}

	followRunbook(c, "no-restore-point", func(t *testing.T, o *operator) {
		waitRestorePoint(c, time.Now())
		release := lock(t, "pg_dist_partition IN ROW EXCLUSIVE MODE")
		o.waitProblem("no-restore-point")
		o.runNext(at, "no restore point for")
		release()
		o.with("NAME", "again").runNext(at)
		o.waitResolved("no-restore-point")
	})
	followRunbook(c, "citus-metadata", func(t *testing.T, o *operator) {
		o.waitResolved("citus-metadata")
		release := lock(t, "pg_dist_node")
		o.waitProblem("citus-metadata")
		o.runNext(at)
		release()
		o.waitResolved("citus-metadata")
		mustRun(t, at, "config", "set", "databases=other")
		o.waitProblem("database-unlisted")
		o.with("DATABASES", "other,"+cluster.Database).runNext(at)
		o.waitResolved("database-unlisted")
	})
	followRunbook(c, "no-backup", func(t *testing.T, o *operator) {
		chmodRepository(t, "backup", 0o500)
		if r := at.CLI("backup", "create", "--group", "0"); r.Code == 0 {
			t.Fatalf("a backup into a read-only repository: %s", r.Out)
		}
		o.waitProblem("backup-failed")
		o.runNext(at, "see 'matriarch logs'")
		require.Contains(t, at.CLI("logs", c.WaitPrimary(0).Name).Out, "denied")
		chmodRepository(t, "backup", 0o750)
		o.runNext(at)
		o.waitResolved("backup-failed")
		o.runNext(at)
		o.runNext(at)
	})
	followRunbook(c, "archive-behind", func(t *testing.T, o *operator) {
		p := c.WaitPrimary(0)
		chmodRepository(t, "archive", 0)
		writeSegments(p, 2)
		o.waitProblem("archive-failing")
		o.runNext(p, "cannot archive WAL")
		o.runNext(p)
		o.waitResolved("archive-failing")
		chmodRepository(t, "archive", 0o750)
		o.runNext(p)
		c.WaitState("a new backup", func(st status) error {
			if len(st.State.Groups[0].UsableBackups()) == 0 {
				return errors.New("none yet")
			}
			return nil
		})
	})
}
