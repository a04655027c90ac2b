package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestRestore checks that a restore undoes an accidental DELETE on every server, that the result survives a failover,
// and that archiving continues.
func TestRestore(t *testing.T) {
	needsPgBackRest(t)
	full.Only(t)
	c, nodes := startThreeNodes(t)
	if r := nodes[0].CLI("config", "set", "backup=pgbackrest"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	waitBackups(c, 1)
	p := c.WaitPrimary(0)
	p.Exec(cluster.Database, "CREATE TABLE accounts AS SELECT n FROM generate_series(1, 1000) n")
	to := deleteAccounts(t, p)
	// The restore makes this backup unusable.
	if r := p.CLI("backup", "create"); r.Code != 0 {
		t.Fatalf("backup create: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	r := p.CLI("restore", "--to", "2020-01-01 00:00", "--yes")
	if r.Code == 0 || !strings.Contains(r.Err, "before the first backup") {
		t.Errorf("a time before all backups: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := p.CLI("restore", "--to", to, "--dry-run"); r.Code != 0 || !strings.Contains(r.Out, "Nothing was changed") {
		t.Errorf("dry run: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := p.CLI("restore", "--to", to, "--yes"); r.Code != 0 {
		t.Fatalf("restore: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	waitRestored := func(when string) {
		t.Helper()
		c.WaitHealthy()
		for _, n := range nodes {
			c.Eventually(n.Name+" has the restored data "+when, func() error {
				rows, err := cluster.Query[int](n, cluster.Database, "SELECT count(*) FROM accounts")
				if err == nil && rows != 1000 {
					err = fmt.Errorf("%d rows", rows)
				}
				if err != nil {
					return err
				}
				later, err := cluster.Query[bool](n, cluster.Database, "SELECT to_regclass('later') IS NOT NULL")
				if err != nil || later {
					return errors.Join(err, fmt.Errorf("the table created after the target exists: %t", later))
				}
				return nil
			})
		}
	}
	waitRestored("after the restore")
	failOver(c, 0)
	waitRestored("after a failover")
	again := deleteAccounts(t, c.WaitPrimary(0))
	failOver(c, 0)
	p = c.WaitPrimary(0)
	if r := p.CLI("restore", "--to", again, "--yes"); r.Code != 0 {
		t.Fatalf("restore to a time before the last failover: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	waitRestored("after the second restore")
	archivedInState(c)
	mustRun(t, p, "backup", "verify")
	p = c.WaitPrimary(0)
	r = p.CLI("restore", "--to", again, "--yes")
	if r.Code == 0 || !strings.Contains(r.Err, "delete those that you do not need") {
		t.Errorf("a third restore, with two directories set aside: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := p.CLI("backup", "create"); r.Code != 0 {
		t.Errorf("a backup after the restore: exit %d %s%s", r.Code, r.Out, r.Err)
	}
}

// deleteAccounts simulates an accidental DELETE of most rows, and returns the time just before it.
func deleteAccounts(t *testing.T, p *cluster.Node) string {
	t.Helper()
	before, err := cluster.Query[time.Time](p, "postgres", "SELECT clock_timestamp()")
	require.NoError(t, err)
	p.Exec(cluster.Database, "DELETE FROM accounts WHERE n > 10", "CREATE TABLE later AS SELECT 1")
	return before.UTC().Format(time.RFC3339Nano)
}

// TestRestoreAndCloneFromBackup is the short form of TestRestore and TestStandbyFromBackup. It undoes a DELETE on a
// primary and its standby, and then clones the standby from a backup.
func TestRestoreAndCloneFromBackup(t *testing.T) {
	c, primary, _ := backedUpAlone(t)
	c.Join(0, "n2")
	c.WaitHealthy()
	primary.Exec(cluster.Database, "CREATE TABLE accounts AS SELECT n FROM generate_series(1, 1000) n")
	runAndCapture(c, primary, "restore", "--to", deleteAccounts(t, primary), "--yes")
	c.WaitHealthy()
	for _, n := range c.Nodes {
		waitQueryResult(c, n, cluster.Database, "SELECT count(*) FROM accounts", 1000)
	}

	primary = c.WaitPrimary(0)
	standby := others(c.Nodes, primary)[0]
	createBackup(c, primary)
	runAndCapture(c, primary, "reinit", standby.Name, "--from-backup", "--wait", "--yes")
	waitCloned(c, standby, "backup ")
	waitQueryResult(c, standby, cluster.Database, "SELECT count(*) FROM accounts", 1000)
}

// TestRestoreTargets restores to a named restore point, to a time at which the group was idle, and to "latest" after
// all data directories are lost. If a WAL segment is missing, the restore must name it and change nothing.
func TestRestoreTargets(t *testing.T) {
	needsPgBackRest(t)
	full.Only(t)
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "backup=pgbackrest")
	waitBackups(c, 1)
	add := func() { c.WaitPrimary(0).Exec(cluster.Database, "INSERT INTO marks VALUES (1)") }
	restore := func(to string, rows int) {
		t.Helper()
		dropSetAside(c)
		mustRun(t, nodes[0], "restore", "--to", to, "--yes")
		wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM marks", rows)
		c.WaitHealthy()
	}
	c.WaitPrimary(0).Exec(cluster.Database, "CREATE TABLE marks AS SELECT 1")
	mustRun(t, nodes[0], "backup", "point", "before-migration")
	add()
	mustRun(t, nodes[0], "restore", "--to", time.Now().Format(time.RFC3339Nano), "--dry-run")
	mustRun(t, nodes[0], "restore", "--to", "latest", "--dry-run")
	restore("before-migration", 1)
	add()
	restore(time.Now().Format(time.RFC3339Nano), 2)

	add()
	archiveCurrentSegment(c)
	add()
	segment := archiveCurrentSegment(c)
	file := storedSegment(c, segment)
	hidden := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), segment)
	require.NoError(t, os.Rename(file, hidden))
	dropSetAside(c)
	for _, to := range []string{"latest", time.Now().Format(time.RFC3339Nano)} {
		r := nodes[0].CLI("restore", "--to", to, "--yes")
		if r.Code == 0 || !strings.Contains(strings.Replace(r.Err, " of group 0", "", 1), segment+" is missing") {
			t.Fatalf("to %s without %s: %+v", to, segment, r)
		}
	}
	require.NoError(t, os.Rename(hidden, file))

	loseAllData(c)
	restore("latest", 4)
	for range 2 {
		failOver(c, 0)
		wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM marks", 4)
	}
}

// archiveCurrentSegment switches to a new WAL segment in group 0, waits until the previous one is archived, and returns
// its name.
func archiveCurrentSegment(c *cluster.Cluster) string {
	c.T.Helper()
	p := c.WaitPrimary(0)
	name, err := cluster.Query[string](p, "postgres", "SELECT pg_walfile_name(pg_switch_wal())")
	require.NoError(c.T, err)
	waitNumber(c, p, "SELECT count(*) FROM pg_stat_archiver WHERE last_archived_wal >= '"+name+"'", 1)
	return name
}

// failOver powers off a group's primary, and starts the host again as a standby after the failover.
func failOver(c *cluster.Cluster, group int) {
	c.T.Helper()
	p := c.WaitPrimary(group)
	p.PowerOff()
	c.WaitPrimary(group, p)
	p.Start()
	c.WaitHealthy()
}

// dropSetAside deletes the data directories that earlier restores have set aside. Too many would block the next
// restore.
func dropSetAside(c *cluster.Cluster) {
	c.T.Helper()
	c.WaitState("nothing is set aside", func(st view.Status) (err error) {
		for _, n := range c.Nodes {
			aside, _ := filepath.Glob(n.DataDir() + ".set-aside-*")
			for _, dir := range aside {
				err = errors.Join(err, os.RemoveAll(dir))
			}
			if st.State.Nodes[n.ID()].Report.Conditions.Has(fsm.AsideLimitReached) {
				err = errors.Join(err, errors.New(n.Name+" still reports too many directories"))
			}
		}
		return err
	})
}

func checkNumber(n *cluster.Node, sql string, want int) error {
	got, err := cluster.Query[int](n, cluster.Database, sql)
	if err == nil && got != want {
		err = fmt.Errorf("%d, want %d", got, want)
	}
	return err
}

func wantNumber(t *testing.T, n *cluster.Node, sql string, want int) {
	t.Helper()
	if err := checkNumber(n, sql, want); err != nil {
		t.Errorf("%s on %s: %v", sql, n.Name, err)
	}
}

func waitNumber(c *cluster.Cluster, n *cluster.Node, sql string, want int) {
	c.T.Helper()
	c.Eventually(sql, func() error { return checkNumber(n, sql, want) })
}

// restartWithoutData restarts all hosts without their data directories. The primary's lease may still be held.
func restartWithoutData(c *cluster.Cluster) {
	c.T.Helper()
	cluster.PowerOff(c.T, c.Nodes...) // The remaining nodes would otherwise have time for a failover.
	for _, n := range c.Nodes {
		require.NoError(c.T, os.RemoveAll(n.DataDir()))
		n.Start()
	}
	c.WaitState("no node reports a primary", func(st view.Status) error {
		if slices.ContainsFunc(st.State.Members(0), func(n fsm.Node) bool { return n.Report.Role == fsm.RolePrimary }) {
			return errors.New("not yet")
		}
		return nil
	})
}

func loseAllData(c *cluster.Cluster) {
	c.T.Helper()
	restartWithoutData(c)
	c.WaitState("the lease has expired", func(st view.Status) error {
		if st.State.Groups[0].HasHolder() {
			return errors.New("not yet")
		}
		return nil
	})
}

// TestLossAfterRestore loses all data before the restored timeline has a segment in the archive. Changes that the
// first restore undid must not return with the next restore.
func TestLossAfterRestore(t *testing.T) {
	needsPgBackRest(t)
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	n := c.Bootstrap("n1")
	c.WaitHealthy()
	mustRun(t, n, "config", "set", "backup=pgbackrest")
	waitBackups(c, 1)
	mustRun(t, n, "config", "set", "-p", "archive_timeout=0")
	n.Exec(cluster.Database, "CREATE TABLE marks AS SELECT 1")
	createRestorePoint(c, "one")
	n.Exec(cluster.Database, "INSERT INTO marks VALUES (2)")
	mustRun(t, n, "backup", "create")
	for i, to := range []string{"one", "latest", "one"} {
		if i > 0 {
			restartWithoutData(c)
		}
		mustRun(t, n, "restore", "--to", to, "--yes")
		wantNumber(t, n, "SELECT count(*) FROM marks", 1)
		waitNumber(c, n, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'", 0)
	}
	if usable := c.GroupState(0).UsableBackups(); len(usable) != 1 {
		t.Errorf("a backup of the abandoned timeline is listed as usable: %+v", usable)
	}
	archiveCurrentSegment(c)
	mustRun(t, n, "backup", "verify")
	mustRun(t, n, "backup", "test")
}

// createBackup takes a backup after the automatic ones, because a group can run only one backup at a time.
func createBackup(c *cluster.Cluster, from *cluster.Node, flags ...string) {
	c.T.Helper()
	waitNoBackupDue(c)
	runCommand(c, from, append([]string{"backup", "create"}, flags...)...)
}

func waitNoBackupDue(c *cluster.Cluster) {
	c.T.Helper()
	c.Eventually("no backup is running or due", func() error {
		s := c.State()
		for _, g := range s.Groups {
			if g.Backups.Run != nil || g.Op != nil {
				return errNotYet
			}
		}
		if len(decide.BackupsDue(s, time.Now(), func(fsm.NodeID) bool { return true })) > 0 {
			return errNotYet
		}
		return nil
	})
}
