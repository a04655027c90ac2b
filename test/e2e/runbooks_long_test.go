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

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

func aStandby(c *cluster.Cluster) *cluster.Node { return others(c.Nodes, c.WaitPrimary(0))[0] }

// TestRunbooksOfNotes follows the runbooks for problems that are not urgent.
func TestRunbooksOfNotes(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	at := nodes[0]

	followRunbook(c, "settings", func(t *testing.T, o *operator) {
		n := aStandby(c)
		edit(t, n, func(f *config.Config) { f.PostgreSQL.Parameters = map[string]string{"lock_timeout": "1h"} })
		mustRun(t, at, "reload", n.Name)
		o.sees("settings-differ")
		o.next(at, "lock_timeout")
		o.with("NAME", "lock_timeout").with("VALUE", "1h").next(at)
		edit(t, n, func(f *config.Config) { f.PostgreSQL.Parameters = nil })
		o.next(at)
		o.fixed("settings-differ")
		c.WaitHealthy()
		mustRun(t, at, "config", "set", "--group", "0", "synchronous_node_count=3")
		o.sees("too-few-standbys")
		o.next(at)
		o.fixed("too-few-standbys")
		c.WaitHealthy()
	})
	followRunbook(c, "unfinished-work", func(t *testing.T, o *operator) {
		n := aStandby(c)
		mustRun(t, at, "config", "try", "--node", n.Name, "-p", "work_mem=9MB")
		o.sees("trial")
		o.next(at, "work_mem")
		o.with("NODE", n.Name).next(at)
		o.fixed("trial")
		o.next(at, n.Name)
	})
	followRunbook(c, "node-warning", func(t *testing.T, o *operator) {
		n := aStandby(c)
		walDisk{t: t}.sh("rm " + socketDir(t, n) + "/.s.PGSQL.*")
		o.sees("login")
		o.with("NODE", n.Name).next(n)
		o.next(n, "m_")
		o.next(n)
		o.fixed("login")
		c.WaitHealthy()
	})
	followRunbook(c, "restart-pending", func(t *testing.T, o *operator) {
		began := time.Now()
		mustRun(t, at, "config", "set", "-p", "max_files_per_process=900", "--yes")
		for _, n := range nodes {
			listSays(c, at, n.Name+" needs a restart")
		}
		// The start time is unknown after a change of Raft leader.
		if since := o.sees("restart-pending").Since; !since.IsZero() && since.Before(began) {
			t.Errorf("the problem started at %s, not at %s", began, since)
		}
		o.next(at, "max_files_per_process")
		o.next(at)
		o.fixed("restart-pending")
		c.WaitHealthy()
	})
	followRunbook(c, "maintenance", func(t *testing.T, o *operator) {
		p := c.WaitPrimary(0)
		mustRun(t, at, "maintenance", "begin", "--yes", "--for", "1s")
		o.sees("maintenance-overdue")
		runPgCtl(t, p, "stop")
		o.sees("primary-stopped")
		o.next(at, "stopped")
		runPgCtl(t, p, "start")
		o.fixed("primary-stopped")
		o.next(at)
		o.fixed("maintenance-overdue")
		c.WaitHealthy()
	})
	followRunbook(c, "weak-fence", func(_ *testing.T, o *operator) {
		// This is the server that the previous subtest started manually.
		o.with("NODE", o.sees("weak-fence").Node).next(at)
		o.fixed("weak-fence")
		c.WaitHealthy()
	})
	var cloned *cluster.Node
	followRunbook(c, "node-does-not-stream", func(t *testing.T, o *operator) {
		cloned = aStandby(c)
		cloned.Interrupt()
		walDisk{t: t}.sh("rm " + cloned.DataDir() + "/pg_wal/????????????????????????")
		cloned.Start()
		listSays(c, at, cloned.Name+" is not streaming: starting")
		o.sees("not-streaming")
		o.with("NODE", cloned.Name).next(at)
		o.next(cloned)
		o.next(at)
		o.fixed("not-streaming")
		c.WaitHealthy()
	})
	followRunbook(c, "set-aside", func(t *testing.T, o *operator) {
		o.sees("set-aside")
		out := o.with("NODE", cloned.Name).next(at)
		dir := regexp.MustCompile(regexp.QuoteMeta(cloned.DataDir()) + `\.set-aside-[\w.-]*\w`).FindString(out)
		if dir == "" {
			t.Fatalf("status names no directory:\n%s", out)
		}
		o.with("DIRECTORY", dir).next(cloned)
		o.next(cloned)
		c.Eventually("the problem is resolved", func() error { return checkListOutput(t, at, cloned.Name+" has set aside", false) })
	})
}

// TestRunbooksOfHosts follows the runbooks for a single faulty host while a client writes.
func TestRunbooksOfHosts(t *testing.T) {
	soak.Only(t)
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: needs root")
	}
	c, nodes := startThreeNodes(t)
	at, small := nodes[0], nodes[2]
	disk := ownWAL(t, c, small)
	w := c.Write(0)

	followRunbook(c, "disk-full", func(t *testing.T, o *operator) {
		primaryOn(c, at)
		disk.t = t
		disk.fill(24)
		o.sees("node-unhealthy")
		o.next(small, disk.at)
		disk.ease()
		o.next(small, "m_")
		o.next(small)
		o.fixed("node-unhealthy")
		c.WaitHealthy()
	})
	followRunbook(c, "unhealthy-host", func(t *testing.T, o *operator) {
		mustRun(t, at, "config", "set", "--group", "0", "failover_on_unhealthy=false", "early_failover=false")
		p := c.WaitPrimary(0)
		p.Freeze(cluster.Postmaster)
		o.sees("primary-unhealthy")
		listSays(c, at, "failover_on_unhealthy")
		o.with("NODE", p.Name).next(at, "SIGCONT")
		o.next(at)
		c.WaitPrimary(0, p)
		o.fixed("primary-unhealthy")
		o.next(at)
		c.WaitHealthy()
	})
	// All nodes of the test share one clock, so the test cannot create clock skew.
	followRunbook(c, "clock", func(_ *testing.T, o *operator) {
		o.next(at, "UTC", "clock")
	})
	followRunbook(c, "node-down", func(_ *testing.T, o *operator) {
		small.PowerOff()
		o.with("NODE", o.sees("node-silent").Node).next(at, small.Name+" is not responding")
		o.next(small)
		c.WaitHealthy()
		o.next(small, "reachability")
		small.PowerOff()
		o.sees("node-silent")
		o.with("NODE", small.Name).next(at)
		o.fixed("node-silent")
	})
	w.WaitAck()
	w.Check()
}

// TestRunbooksOfOutages follows the runbooks for groups that do not accept writes.
func TestRunbooksOfOutages(t *testing.T) {
	soak.Only(t)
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
		o.sees("paused")
		o.next(at, "paused", "@")
		p := c.WaitPrimary(0)
		p.PowerOff()
		listSays(c, at, "group 0 has no primary")
		o.next(at)
		c.WaitPrimary(0, p)
		o.next(at)
		o.fixed("paused")
		startAgain(p)
	})
	followRunbook(c, "commits-wait", func(t *testing.T, o *operator) {
		mustRun(t, at, "config", "set", "--group", "1", "strict=true")
		p := c.WaitPrimary(1)
		standby := others(workers, p)[0]
		standby.PowerOff()
		o.sees("commits-wait")
		o.with("G", "1").next(p, standby.Name)
		o.next(p)
		o.fixed("commits-wait")
		p.Exec("postgres", "CREATE TABLE committed_alone ()")
		startAgain(standby)
		o.next(p)
		mustRun(t, at, "config", "set", "--group", "1", "strict=false")
	})
	followRunbook(c, "no-primary", func(t *testing.T, o *operator) {
		loseTwo := func() (primary, standby, left *cluster.Node) {
			p := c.WaitPrimary(0)
			rest := others(nodes, p)
			cluster.PowerOff(t, p, rest[0])
			c.WaitState("the election waits for more nodes", checkElectionWaits)
			if o.sees("no-primary").Since.IsZero() {
				t.Error("the problem has no start time")
			}
			return p, rest[0], rest[1]
		}
		p, standby, _ := loseTwo()
		o.next(at, "C310")
		o.next(standby)
		c.WaitPrimary(0, p)
		startAgain(p)
		p, standby, left := loseTwo()
		o.with("NODE", left.Name).next(at)
		c.WaitPrimary(0, p, standby)
		o.fixed("no-primary")
		startAgain(p, standby)
	})
	followRunbook(c, "lost-majority", func(t *testing.T, o *operator) { lostMajority(t, c, o) })
}

func lostMajority(t *testing.T, c *cluster.Cluster, o *operator) {
	loseStandbys := func() (survivors, lost []*cluster.Node) {
		survivors = []*cluster.Node{c.WaitPrimary(0), c.WaitPrimary(1)}
		lost = others(c.Nodes, survivors...)
		cluster.PowerOff(t, lost...)
		o.sees("no-leader")
		return survivors, lost
	}
	w := c.Write(0)
	survivors, lost := loseStandbys()
	o.next(survivors[0], lost[0].Name)
	o.next(lost[0])
	o.fixed("no-leader")
	o.again().next(lost[1])
	o.again().next(lost[2])
	c.WaitHealthy()
	w.WaitAck()

	survivors, lost = loseStandbys()
	o.next(survivors[0], "term", "index")
	o.again().next(survivors[1])
	// The survivors' Raft logs differ by lease renewals at most.
	chosen := survivors[0]
	o.next(chosen)
	token := regexp.MustCompile(`mt1\.\S+`).FindString(o.next(chosen))
	o.with("ADDRESS", chosen.Peer()).with("TOKEN", token).next(survivors[1])
	for group, n := range survivors {
		if group > 0 {
			o.again()
		}
		o.with("G", strconv.Itoa(group)).with("NODE", n.Name).next(chosen)
	}
	o.with("NODE", lost[0].Name).next(chosen)
	o.again().with("NODE", lost[1].Name).next(chosen)
	o.again().with("NODE", lost[2].Name).next(chosen)
	c.WaitHealthy()
	w.WaitAck()
	w.Check()
	if old, _ := filepath.Glob(filepath.Join(survivors[1].Dir, "raft.incarnation-*")); len(old) != 1 {
		t.Errorf("the old Raft log is not where the runbook says: %q", old)
	}
}

// TestRunbooksOfBackups follows the runbooks for a Citus cluster with a WAL archive.
func TestRunbooksOfBackups(t *testing.T) {
	c := backedUp(t, []string{"w1"})
	at := c.Nodes[0]
	chmodRepository := func(t *testing.T, part string, mode os.FileMode) {
		dir := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), part, c.State().RepositoryName(0))
		if err := os.Chmod(dir, mode); err != nil {
			t.Fatal(err)
		}
	}
	lock := func(t *testing.T, what string) (release func()) {
		conn, err := c.WaitPrimary(0).Connect(t.Context(), cluster.Database)
		if err == nil {
			_, err = conn.Exec(t.Context(), "BEGIN; LOCK TABLE "+what)
		}
		if err != nil {
			t.Fatal(err)
		}
		return func() { _ = conn.Close(context.WithoutCancel(t.Context())) }
	}

	followRunbook(c, "no-restore-point", func(t *testing.T, o *operator) {
		waitPoint(c, time.Now())
		release := lock(t, "pg_dist_partition IN ROW EXCLUSIVE MODE")
		o.sees("no-restore-point")
		o.next(at, "no restore point for")
		release()
		o.with("NAME", "again").next(at)
		o.fixed("no-restore-point")
	})
	followRunbook(c, "citus-metadata", func(t *testing.T, o *operator) {
		o.fixed("citus-metadata")
		release := lock(t, "pg_dist_node")
		o.sees("citus-metadata")
		o.next(at)
		release()
		o.fixed("citus-metadata")
		mustRun(t, at, "config", "set", "databases=other")
		o.sees("database-unlisted")
		o.with("DATABASES", "other,"+cluster.Database).next(at)
		o.fixed("database-unlisted")
	})
	followRunbook(c, "no-backup", func(t *testing.T, o *operator) {
		chmodRepository(t, "backup", 0o500)
		if r := at.CLI("backup", "create", "--group", "0"); r.Code == 0 {
			t.Fatalf("a backup into a read-only repository: %s", r.Out)
		}
		o.sees("backup-failed")
		o.next(at, "denied")
		chmodRepository(t, "backup", 0o750)
		o.next(at)
		o.fixed("backup-failed")
		o.next(at)
		o.next(at)
	})
	followRunbook(c, "archive-behind", func(t *testing.T, o *operator) {
		p := c.WaitPrimary(0)
		chmodRepository(t, "archive", 0)
		writeSegments(p, 2)
		o.sees("archive-failing")
		o.next(p, "cannot archive WAL")
		o.next(p)
		o.fixed("archive-failing")
		chmodRepository(t, "archive", 0o750)
		o.next(p)
		c.WaitState("a new backup", func(st status) error {
			if len(st.State.Groups[0].UsableBackups()) == 0 {
				return errors.New("none yet")
			}
			return nil
		})
	})
}
