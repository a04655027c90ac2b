package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// hideStanza makes the first repository look as if it were not mounted, for one stanza.
func hideStanza(t *testing.T, name string) (unhide func()) {
	t.Helper()
	move := func(from, to string) {
		for _, part := range []string{"archive", "backup"} {
			dir := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), part, name)
			require.NoError(t, errors.Join(os.RemoveAll(dir+to), os.Rename(dir+from, dir+to)))
		}
	}
	move("", ".hidden")
	return func() { move(".hidden", "") }
}

// waitRestoreTestsPassed waits until the given number of repositories have a usable backup and have passed a restore
// test.
func waitRestoreTestsPassed(c *cluster.Cluster, repositories int) {
	c.T.Helper()
	c.WaitState("the restore tests have passed", func(st view.Status) error {
		g := st.State.Groups[0]
		proved := 0
		for _, r := range g.Backups.Repositories {
			if !r.TestPassedAt.IsZero() && len(g.UsableBackupsIn(r.ID)) > 0 {
				proved++
			}
		}
		if proved != repositories {
			return fmt.Errorf("%+v, last backup %+v", g.Backups.Repositories, g.Backups.Last)
		}
		return nil
	})
}

func wantOutput(t *testing.T, r cluster.Result, succeeds bool, words string) {
	t.Helper()
	if (r.Code == 0) != succeeds || !strings.Contains(strings.Join(strings.Fields(r.Out+r.Err), " "), words) {
		t.Fatalf("want success %v and %q: exit %d\n%s%s", succeeds, words, r.Code, r.Out, r.Err)
	}
}

// damagePage overwrites a few bytes of a new table on the disk of one node, and returns the table's file.
func damagePage(t *testing.T, n *cluster.Node) (file string) {
	t.Helper()
	n.Exec("postgres", "CREATE TABLE big AS SELECT generate_series(1, 20000)", "VACUUM FREEZE big", "CHECKPOINT")
	file, err := cluster.Query[string](n, "postgres", "SELECT pg_relation_filepath('big')")
	require.NoError(t, err)
	f, err := os.OpenFile(filepath.Join(n.DataDir(), file), os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("damaged!"), 8192*50+4000)
	require.NoError(t, errors.Join(err, f.Close()))
	return file
}

// TestMissingRepository checks that no backup creates a repository, that its backups return with it, and that a
// repository which the operator creates in its place can be restored from.
func TestMissingRepository(t *testing.T) {
	full.Only(t)
	c, p, name := backedUpAlone(t)
	// The automatic restore test would fail while the repository is hidden, and mark the backup as unusable.
	c.WaitState("the first restore test has ended", func(st view.Status) error {
		if backups := st.State.Groups[0].Backups; backups.LastTest == nil {
			return fmt.Errorf("running test: %+v", backups.RunningTest)
		}
		return nil
	})
	unhide := hideStanza(t, name)
	wantOutput(t, p.CLI("backup", "create"), false, "cannot be read")
	wantOutput(t, p.CLI("config", "set", "backup=pgbackrest"), false, "not confirmed")
	wantOutput(t, p.CLI("backup", "verify"), false, "cannot be read")
	wantOutput(t, p.CLI("backup", "list"), true, "cannot be restored")
	unhide()
	mustRun(t, p, "backup", "verify")
	wantOutput(t, p.CLI("backup", "list"), true, "can be restored to")

	hideStanza(t, name)
	mustRun(t, p, "config", "set", "backup=pgbackrest", "--yes")
	waitRestoreTestsPassed(c, 1)
	wantOutput(t, p.CLI("status"), true, "the last restore test passed at")
}

// TestTimelineHistoryInRepository checks the timeline history files after backup_name changes, and after one of the
// files is damaged or lost.
func TestTimelineHistoryInRepository(t *testing.T) {
	full.Only(t)
	c, p, name := backedUpAlone(t)
	mustRun(t, p, "config", "set", "backup_name="+name+"-new-%g")
	waitBackups(c, 1)
	mustRun(t, p, "backup", "test")

	archive := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), "archive", c.State().RepositoryName(0))
	files, _ := filepath.Glob(filepath.Join(archive, "*", "*.history"))
	if len(files) == 0 {
		t.Fatal("the repository has no history file")
	}
	newest := files[len(files)-1]
	require.NoError(t, os.Truncate(newest, 3))
	wantOutput(t, p.CLI("backup", "verify"), false, "history file")
	wantOutput(t, p.CLI("backup", "list"), true, "cannot be restored")
	require.NoError(t, os.Remove(newest))
	mustRun(t, p, "backup", "verify")
	mustRun(t, p, "backup", "test")
}

// TestChecksumErrors checks that a bad page on the primary costs neither the good backup nor the standby's data.
func TestChecksumErrors(t *testing.T) {
	full.Only(t)
	c, p := threeWithBackup(t)
	standby := others(c.Nodes, p)[0]
	mustRun(t, p, "config", "set", "backup_window=off", "backup_keep=1", "replica_sources=member")
	good := c.GroupState(0).Backups.Catalog[0].Label
	file := damagePage(t, p)

	// No backup has seen the page yet, so the clone has to find it.
	reinit := []string{"reinit", standby.Name, "--one-copy", "--wait", "--yes"}
	wantOutput(t, p.CLI(reinit...), false, "is streaming with its old data")
	if log := standby.Log(); !strings.Contains(log, "was not deleted") || !strings.Contains(log, "checksum") {
		t.Errorf("the log of %s does not say that the source has checksum errors", standby.Name)
	}

	for range 2 {
		wantOutput(t, p.CLI("backup", "create", "--full"), false, file)
	}
	g := c.GroupState(0)
	require.Len(t, g.Backups.Catalog, 2, "want the good backup and the newest damaged one")
	require.Len(t, g.UsableBackups(), 1)
	require.Equal(t, good, g.UsableBackups()[0].Label)
	wantOutput(t, p.CLI("status"), true, file)
	wantOutput(t, p.CLI("backup", "verify"), false, file)
	wantOutput(t, p.CLI(reinit...), false, "only intact copy")

	c.WaitHealthy()
	switchOver(c, p, "--yes")
	c.WaitPrimary(0, p)
	createBackup(c, p)
	mustRun(t, p, "backup", "verify")
	if kept := c.GroupState(0).Backups.Catalog; len(kept) != 1 || kept[0].Label == good {
		t.Errorf("want only the new backup: %+v", kept)
	}

	// The new primary passes the same check, and its clone replaces the damaged page.
	c.WaitHealthy()
	mustRun(t, p, "reinit", p.Name, "--one-copy", "--wait", "--yes")
	// A standby accepts connections shortly after it starts streaming.
	waitQueryResult(c, p, "postgres", "SELECT count(*) FROM big", 20000)
}

// TestChecksumErrorsWithScript checks the report and retention of a tool that stores no backup of damaged data.
func TestChecksumErrorsWithScript(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	p := c.Bootstrap("n1")
	c.WaitHealthy()
	newHookedBackupScript(c)
	mustRun(t, p, "config", "set", "backup_window=off", "backup_keep=1")
	mustRun(t, p, "backup", "create")
	file := damagePage(t, p)
	wantOutput(t, p.CLI("backup", "create"), false, "wrong checksums")
	require.Contains(t, p.Log(), file)
	g := c.GroupState(0)
	require.True(t, g.Backups.Last.ChecksumErrors, g.Backups.Last)
	require.Len(t, g.Backups.Catalog, 1)
	require.Len(t, g.UsableBackups(), 1)
	mustRun(t, p, "backup", "verify")
}

// addSecondRepository configures repo2 for a stanza, and waits until both repositories have passed a restore test.
func addSecondRepository(c *cluster.Cluster, p *cluster.Node, name string) {
	t := c.T
	t.Helper()
	waitRestoreTestsPassed(c, 1)
	conf := fmt.Sprintf("[%s]\nrepo2-path=%s\nrepo2-retention-full=5\n", name, makePostgresDir(c, "repo2"))
	path := filepath.Join(os.Getenv("PGBACKREST_CONFIG_INCLUDE_PATH"), name+".conf")
	if err := os.WriteFile(path, []byte(conf), 0o644); err != nil { //nolint:gosec // pgBackRest has to read it.
		t.Fatal(err)
	}
	mustRun(t, p, "config", "set", "backup=pgbackrest", "backup_window=off", "backup_keep=1", "--yes")
	waitRestoreTestsPassed(c, 2)
}

// TestSecondRepository adds a repository to a running cluster, and restores from it after the first one is lost.
func TestSecondRepository(t *testing.T) {
	full.Only(t)
	c, p, name := backedUpAlone(t)
	addSecondRepository(c, p, name)
	mustRun(t, p, "backup", "create", "--full")
	g := c.GroupState(0)
	require.Len(t, g.Backups.Catalog, 2, "want one backup in each repository")
	require.Len(t, g.UsableBackupsIn(1), 1)
	require.Len(t, g.UsableBackupsIn(2), 1)
	wantOutput(t, p.CLI("backup", "test"), true, "restore test from repo2 done")

	p.Exec("app", "INSERT INTO kept VALUES (2)")
	segment := archiveNow(c, p)
	removeSegment(c, segment)
	wantOutput(t, p.CLI("backup", "verify"), false, "repo1: WAL segment "+segment+" is missing")
	wantOutput(t, p.CLI("backup", "list"), true, "can be restored to any time")

	p.PowerOff()
	hideStanza(t, name)
	refused := c.NewNode("s1", 0)
	out, err := manual(t, "Create a new cluster from a backup").try(refused, "matriarch-67bcb861-0",
		name+" --pg-bin="+pgtest.Bin()+" "+strings.Join(refused.HostFlags(), " "), "2026-03-01 11:42", "latest")
	require.Error(t, err, "the lost repository may have had more commits")
	require.Contains(t, out, "repo1 cannot be read")

	// The operator makes the remaining repository the only one.
	require.NoError(t, os.Remove(filepath.Join(os.Getenv("PGBACKREST_CONFIG_INCLUDE_PATH"), name+".conf")))
	for _, part := range []string{"archive", "backup"} {
		require.NoError(t, os.Symlink(filepath.Join(c.Dir, "repo2", part, name),
			filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), part, name)))
	}
	_, restored := fromBackup(t, name, "latest")
	wantNumber(t, restored, "SELECT sum(n) FROM kept", 3)
}

// TestRestoreWhileRepositoryIsMissing restores an archived time from the second repository while archiving fails.
func TestRestoreWhileRepositoryIsMissing(t *testing.T) {
	full.Only(t)
	c, p, name := backedUpAlone(t)
	addSecondRepository(c, p, name)
	p.Exec("app", "INSERT INTO kept VALUES (2)")
	needed := archiveNow(c, p)
	target := query[time.Time](t, p, "SELECT now()")
	p.Exec("app", "INSERT INTO kept VALUES (4)")
	archivedInState(c)

	hideStanza(t, name)
	p.Exec("app", "INSERT INTO kept VALUES (8)", "SELECT pg_switch_wal()")
	c.WaitState("archiving fails", func(st view.Status) error {
		if st.State.Nodes[p.ID()].Report.ArchiveError() == "" {
			return errors.New("the primary reports no error")
		}
		return nil
	})
	wantOutput(t, p.CLI("restore", "--to", "latest", "--yes"), false, "archiving is failing")

	// Only the missing repository has a segment.
	to := target.Format(time.RFC3339Nano)
	wantOutput(t, p.CLI("backup", "verify"), false, "repo1")
	files, _ := filepath.Glob(filepath.Join(c.Dir, "repo2", "archive", name, "*", "*", needed+"-*"))
	require.Len(t, files, 1)
	aside := filepath.Join(c.Dir, "repo2", "aside")
	require.NoError(t, os.Rename(files[0], aside))
	wantOutput(t, p.CLI("backup", "open", "--to", to), false, needed+": repo1 cannot be read")
	wantOutput(t, p.CLI("restore", "--to", to, "--yes"), false, needed+": repo1 cannot be read")
	require.NoError(t, os.Rename(aside, files[0]))

	mustRun(t, p, "restore", "--to", to, "--yes")
	wantNumber(t, p, "SELECT sum(n) FROM kept", 3)

	restartWithoutData(c)
	wantOutput(t, p.CLI("restore", "--to", "latest", "--yes"), false, "repo1 cannot be read, and may have commits")
}
