package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// threeWithBackup starts a group of three nodes and waits for its first backup.
func threeWithBackup(t *testing.T) (c *cluster.Cluster, primary *cluster.Node) {
	t.Helper()
	needsPgBackRest(t)
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "backup=pgbackrest", "backup_at=off")
	waitBackups(c, 1)
	return c, c.WaitPrimary(0)
}

// archivedInState writes a WAL segment, and waits until the cluster state records it as archived.
func archivedInState(c *cluster.Cluster) (name string, f fsm.WALFile) {
	c.T.Helper()
	c.WaitPrimary(0).Exec("postgres", "SELECT pg_logical_emit_message(false, 'x', 'x')")
	name = archiveCurrentSegment(c)
	f, err := pgformat.ParseWALFileName(name, cluster.SmallWALSegmentMB<<20)
	require.NoError(c.T, err)
	c.WaitState(name+" is archived", func(st view.Status) error {
		if a := st.State.Groups[0].Archived; !a.Has(f.Timeline, f.End) {
			return fmt.Errorf("%+v", a)
		}
		return nil
	})
	return name, f
}

// storedSegment returns the path of a WAL segment of group 0 in the repository.
func storedSegment(c *cluster.Cluster, name string) string {
	c.T.Helper()
	archive := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), "archive", c.State().RepositoryName(0))
	files, _ := filepath.Glob(filepath.Join(archive, "*", "*", name+"-*"))
	if len(files) != 1 {
		c.T.Fatalf("find %s: %v", name, files)
	}
	return files[0]
}

func removeSegment(c *cluster.Cluster, name string) {
	c.T.Helper()
	require.NoError(c.T, os.Remove(storedSegment(c, name)))
}

func waitGauge(c *cluster.Cluster, metric string, want float64) {
	c.T.Helper()
	c.Eventually(metric, func() error {
		if got := readMetricFromAnyNode(c.T, c, metric); got != want {
			return fmt.Errorf("%g, want %g", got, want)
		}
		return nil
	})
}

// TestRestoreWithoutArchivedHistory restores an archived target although the archive has accepted no file of the
// newest timeline.
func TestRestoreWithoutArchivedHistory(t *testing.T) {
	full.Only(t)
	c, p := threeWithBackup(t)
	p.Exec(cluster.Database, "CREATE TABLE accounts AS SELECT n FROM generate_series(1, 1000) n")
	to := deleteAccounts(t, p)
	name, _ := archivedInState(c)
	timelines := filepath.Dir(filepath.Dir(storedSegment(c, name)))
	failOn(t, os.Chmod(timelines, 0o500))
	defer func() { failOn(t, os.Chmod(timelines, 0o750)) }()
	switchOver(c, p, "--yes")
	c.WaitHealthy()
	runAndCapture(c, p, "restore", "--to", to, "--yes")
	waitSQLTrue(c, c.WaitPrimary(0), "count(*) = 1000 FROM accounts")
}

// TestMissingSegment follows the manual after a segment was deleted from the repository.
func TestMissingSegment(t *testing.T) {
	full.Only(t)
	c, p := threeWithBackup(t)
	waitRestoreTestsPassed(c, 1) // The automatic restore test must not meet the damage.
	const missing, example = "matriarch_group_archive_missing_segments", "000000020000000000000007"
	says := func(text string) { c.Eventually(text, func() error { return checkListOutput(t, p, text, true) }) }
	lose := func() string {
		name, _ := archivedInState(c)
		removeSegment(c, name)
		return name
	}
	steps, name := manual(t, "When a segment is missing"), lose()
	out, err := steps.try(p)
	require.Error(t, err)
	require.Contains(t, out, name+" is missing", name)
	says(name + " is missing")
	says("no backup can restore the current data")
	waitGauge(c, missing, 1)
	waitGauge(c, "matriarch_group_backup_age_seconds", math.Inf(1))

	steps.run(p, example, name, "matriarch-67bcb861-0", c.State().RepositoryName(0), "/var/lib/matriarch/pgdata",
		p.DataDir())
	says("recoverable from")
	waitGauge(c, missing, 0)

	p.Exec(cluster.Database, "CREATE TABLE accounts AS SELECT n FROM generate_series(1, 1000) n")
	before := deleteAccounts(t, p)
	archiveCurrentSegment(c)
	name = lose() // This segment is lost permanently, and backup verify is not run.
	if r := p.CLI("backup", "test"); r.Code == 0 || !strings.Contains(r.Err, name) {
		t.Errorf("a restore test without %s: %+v", name, r)
	}
	waitGauge(c, "matriarch_group_restore_test_failed", 1)
	steps.run(p)
	waitGauge(c, missing, 1)
	waitGauge(c, "matriarch_group_restore_test_failed", 0)
	says("recoverable from " + c.GroupState(0).Backups.Catalog[1].Ended.Local().Format(time.DateTime))

	mustRun(t, p, "restore", "--to", before, "--yes")
	wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM accounts", 1000)
	waitGauge(c, missing, 0) // The gap is in a history that the restore has abandoned.
	if strings.Contains(p.Log(), `"msg":"backup failed"`) {
		t.Error("a backup failed, or was started twice")
	}
}

// TestDamagedSegment checks that list reports a defect found by backup verify until it is repaired, even in a segment
// that the cluster state does not yet record as archived. It also checks that a restore that stops at a gap reports the
// latest time that it can reach.
func TestDamagedSegment(t *testing.T) {
	full.Only(t)
	c, p, _ := backedUpAlone(t)
	waitRestoreTestsPassed(c, 1) // The automatic restore test must not meet the damage.
	says := func(text string) { c.Eventually(text, func() error { return checkListOutput(t, p, text, true) }) }
	wantNumber(t, p, "SELECT setting::int FROM pg_settings WHERE name = 'archive_timeout'", 60)
	// The test controls which segment contains which row.
	runCommand(c, p, "config", "set", "-p", "archive_timeout=0")
	backupEnd := c.GroupState(0).Backups.Catalog[0].Ended.Unix()
	waitQueryResult(c, p, "app", fmt.Sprintf("SELECT (now() > to_timestamp(%d))::int", backupEnd+1), 1)
	p.Exec("app", "INSERT INTO kept VALUES (2)")
	archiveNow(c, p)
	p.Exec("app", "INSERT INTO kept VALUES (4)")
	name := archiveNow(c, p)
	file := storedSegment(c, name)
	intact, err := os.ReadFile(file)
	require.NoError(t, errors.Join(err, os.Truncate(file, 100)))
	if r := p.CLI("backup", "verify"); r.Code == 0 || !strings.Contains(r.Out, name+" is damaged") {
		t.Fatalf("backup verify: %+v", r)
	}
	says(name + " is damaged")
	says("no backup can restore the current data")
	require.NoError(t, os.WriteFile(file, intact, 0o600))
	mustRun(t, p, "backup", "verify")
	says("recoverable from")

	removeSegment(c, name)
	r := p.CLI("restore", "--to", "latest", "--yes")
	_, last, _ := strings.Cut(r.Err, "the latest is ")
	last, _, named := strings.Cut(last, ")")
	if !named {
		t.Fatalf("a restore without %s: %+v", name, r)
	}
	mustRun(t, p, "restore", "--to", last, "--yes")
	wantNumber(t, p, "SELECT sum(n) FROM kept", 3)

	// The newest segment must be missed even while the cluster state does not list it yet.
	for range 10 {
		name = archiveNow(c, p)
		removeSegment(c, name)
		if r := p.CLI("backup", "verify"); r.Code == 0 || !strings.Contains(r.Out, name) {
			t.Fatalf("backup verify without the newest segment, %s: %+v", name, r)
		}
		segment, err := pgformat.ParseWALFileName(name, cluster.SmallWALSegmentMB<<20)
		failOn(t, err)
		if !c.GroupState(0).Archived.Has(segment.Timeline, segment.End) {
			return
		}
		t.Logf("the cluster state lists %s already; repeating", name)
	}
	t.Error("the cluster state never lagged behind the archive")
}

// TestArchiveAheadOfStandbys kills a primary that has archived WAL that no standby has received. Neither the new
// primary nor a restore may replay that WAL.
func TestArchiveAheadOfStandbys(t *testing.T) {
	full.Only(t)
	c, old := threeWithBackup(t)
	mustRun(t, old, "config", "set", "degrade_after=1h")
	c.WaitHealthy()
	old.Exec(cluster.Database, "CREATE TABLE marks AS SELECT 1")
	old.FreezeSenders()
	writeSegments(old, 1)
	old.Exec(cluster.Database, "SET synchronous_commit = local; INSERT INTO marks VALUES (2)")
	_, ahead := archivedInState(c)
	old.PowerOff()
	p := c.WaitPrimary(0, old)
	if last, _ := c.GroupState(0).LastGrant(); last.Fork > ahead.Start {
		t.Errorf("%s left the old timeline at %s, in WAL that only the archive has", p.Name, last.Fork)
	}
	old.Start()
	c.WaitHealthy()
	p.Exec(cluster.Database, "INSERT INTO marks VALUES (4)")
	const sum = "SELECT sum(n) FROM marks m(n)"
	for _, n := range c.Nodes {
		waitNumber(c, n, sum, 5)
	}
	archivedInState(c)
	mustRun(t, p, "backup", "verify")
	dropSetAside(c)
	mustRun(t, p, "restore", "--to", "latest", "--yes")
	wantNumber(t, c.WaitPrimary(0), sum, 5)
}

// TestForeignHistory promotes a restored copy that archives into the production repository. No restart, clone, failover
// or restore may follow the copy's timeline.
func TestForeignHistory(t *testing.T) {
	full.Only(t)
	c, p := threeWithBackup(t)
	p.Exec(cluster.Database, "CREATE TABLE marks AS SELECT 1 AS n")
	_, own := archivedInState(c)
	promoteCopy(t, c, "INSERT INTO marks VALUES (2)")
	foreign := own.Timeline + 1
	p.Exec(cluster.Database, "INSERT INTO marks VALUES (4)")
	writeSegments(p, 1)
	mustRun(t, p, "backup", "create") // The newest timeline in the archive does not descend from this backup.
	c.Eventually("list reports the foreign timeline", func() error {
		return checkListOutput(t, p, fmt.Sprintf("has written timeline %d", foreign), true)
	})
	waitGauge(c, "matriarch_group_archive_foreign_timelines", 1)
	wantRefusal(t, cluster.New(t).NewNode("x", 0).BootstrapOnly("--from-backup", c.State().RepositoryName(0)),
		fmt.Sprint("--timeline ", own.Timeline))
	mustRun(t, p, "backup", "test")
	wantOwnHistory := func() {
		t.Helper()
		c.WaitHealthy()
		for _, n := range c.Nodes {
			waitNumber(c, n, "SELECT sum(n) FROM marks", 5)
		}
		if name, f := archivedInState(c); f.Timeline == foreign {
			t.Fatalf("the group writes %s", name)
		}
		mustRun(t, p, "backup", "verify")
	}
	standbys := others(c.Nodes, p)
	standbys[0].PowerOff()
	standbys[0].Start()
	c.WaitHealthy()
	mustRun(t, p, "reinit", standbys[1].Name, "--yes")
	wantOwnHistory()
	failOver(c, 0)
	wantOwnHistory()

	promoteCopy(t, c, "INSERT INTO marks VALUES (8)")
	mustRun(t, p, "backup", "verify")
	foreign += 2
	switchOver(c, p, "--yes")
	wantOwnHistory()

	promoteCopy(t, c, "INSERT INTO marks VALUES (16)")
	foreign += 2
	dropSetAside(c)
	mustRun(t, p, "restore", "--to", "latest", "--yes")
	wantOwnHistory()
}

// promoteCopy restores the newest backup without Matriarch, runs a statement on the copy, and lets the copy archive its
// WAL.
func promoteCopy(t *testing.T, c *cluster.Cluster, sql string) {
	t.Helper()
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), "sh", "-euc", `
		d=$(mktemp -d /tmp/matriarch-copy-XXXXXX); cd $d
		trap 'cat log; pg_ctl stop -D data -m immediate || true; rm -rf $d' EXIT
		tool="pgbackrest --stanza=$1 --pg1-path=$d/data"
		$tool restore
		echo 'local all all trust' >hba
		printf '%s\n' "hba_file='$d/hba'" "ident_file='/dev/null'" "listen_addresses=''" \
			"unix_socket_directories='$d'" hot_standby=off archive_mode=on \
			"archive_command='$tool archive-push %p'" >data/postgresql.conf
		pg_ctl start -D data -l log -t 600
		until pg_isready -q -h $d; do pg_ctl status -D data >/dev/null; sleep 0.2; done
		psql -h $d -U postgres -v ON_ERROR_STOP=1 -c "$3" -c 'SELECT pg_switch_wal()' "$2"
		pg_ctl stop -D data -t 600`, "sh", c.State().RepositoryName(0), cluster.Database, sql)
	cmd.Dir, cmd.SysProcAttr = "/", cluster.AsPostgres(t)
	cmd.Env = append(os.Environ(), "PATH="+tools.Dir+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "promote a copy: %s", out)
}

// TestFrozenArchive freezes the file system of the WAL archive, so that archive_command cannot even be killed.
// Primaries must still release their lease and be replaced, and afterwards no segment may be missing.
func TestFrozenArchive(t *testing.T) {
	full.Only(t)
	if _, err := exec.LookPath("fsfreeze"); err != nil || os.Geteuid() != 0 {
		t.Skip("mounts and freezes a file system: needs root and fsfreeze")
	}
	c, _ := startThreeNodes(t)
	dir := filepath.Join(c.Dir, "archive")
	const mount = "truncate -s 600M %[1]s.img; mkfs.ext4 -q %[1]s.img; mkdir %[1]s; mount -o loop %[1]s.img %[1]s"
	walDisk{t, dir}.sh(fmt.Sprintf(mount, dir))
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	arch := newArchiveDir(c)
	_, first := archivedInState(c)
	thaw := freezeLoop(t, dir)
	defer thaw()
	stuck := func() (*cluster.Node, fsm.Epoch) {
		p := c.WaitPrimary(0)
		writeSegments(p, 1)
		c.Eventually("the archive_command of "+p.Name+" hangs", func() error {
			return exec.CommandContext(t.Context(), "pgrep", "--runstates", "D", "--full", "^cp "+p.DataDir()).Run()
		})
		return p, c.GroupState(0).Epoch
	}

	p, epoch := stuck()
	at := time.Now()
	p.Interrupt()
	c.WaitPrimary(0, p)
	logDuration(t, "the stop of a primary with a frozen archive", time.Since(at))
	released := func(h fsm.HistoryEntry) bool { return h.Epoch == epoch && h.Kind == "released" }
	if h := c.State().History[0]; !slices.ContainsFunc(h, released) {
		t.Errorf("%s did not release its lease: %+v", p.Name, h)
	}
	p.Start()
	c.WaitHealthy()

	p, epoch = stuck()
	at = p.Kill9(cluster.Postmaster)
	waitNextPrimary(c, epoch)
	logDuration(t, "a failover with a frozen archive", time.Since(at))
	c.WaitHealthy()

	thaw()
	_, last := archivedInState(c)
	require.NoError(t, arch.checkComplete(first.Start, last.End))
}

// freezeLoop freezes a loop mount, and refuses any other file system. A separate process thaws the mount, even if the
// test is killed.
func freezeLoop(t *testing.T, dir string) (thaw func()) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `findmnt -no SOURCE -M "$DISK" | grep -q ^/dev/loop
		trap '' PIPE; trap 'fsfreeze -u "$DISK"' EXIT; fsfreeze -f "$DISK"; echo; cat`)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = "/", append(os.Environ(), "DISK="+dir), &syscall.SysProcAttr{Setsid: true}
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	require.NoError(t, errors.Join(err1, err2, cmd.Start()))
	if !bufio.NewScanner(out).Scan() {
		t.Fatalf("freeze %s: %v", dir, cmd.Wait())
	}
	return sync.OnceFunc(func() {
		if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
			t.Errorf("thaw %s: %v", dir, err)
		}
	})
}

// holeMaker is a pgbackrest whose push of a segment hangs while a file with the segment's name exists in a directory.
// Its arguments are that directory and the real program.
const holeMaker = `for path; do :; done
file=%[1]s/"${path##*/}"
case "$*" in *archive-push*) while [ -e "$file" ]; do : >"$file.waiting"; sleep 0.1; done ;; esac
exec %[2]s "$@"
`

// makeHole writes three segments with one row each, of which only the first and the last reach the archive. It returns
// the name of the second, and a function that lets pgBackRest store that segment.
func makeHole(c *cluster.Cluster, p *cluster.Node) (hole string, release func()) {
	t := c.T
	t.Helper()
	program, err := exec.LookPath("pgbackrest")
	failOn(t, err)
	held := makePostgresDir(c, "held")
	c.OverrideProgram("pgbackrest", fmt.Sprintf(holeMaker, held, program))
	archivedInState(c)
	var names []string
	for range 3 {
		p.Exec(cluster.Database, "INSERT INTO marks VALUES (1)")
		name := query[string](t, p, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		names = append(names, name)
		if len(names) < 3 {
			failOn(t, os.WriteFile(filepath.Join(held, name), nil, 0o600))
		}
		p.Exec(cluster.Database, "SELECT pg_switch_wal()")
		// The first upload must begin alone, so that the other two segments form the next batch.
		c.Eventually("the first upload has begun", func() error {
			_, err := os.Stat(filepath.Join(held, names[0]+".waiting"))
			return err
		})
	}
	failOn(t, os.Remove(filepath.Join(held, names[0])))
	pattern := filepath.Join(os.Getenv("PGBACKREST_REPO1_PATH"), "archive", c.State().RepositoryName(0), "*", "*")
	c.Eventually("the segment after the hole is stored", func() error {
		if files, _ := filepath.Glob(filepath.Join(pattern, names[2]+"-*.lz4")); len(files) == 0 {
			return errNotYet
		}
		return nil
	})
	return names[1], func() { failOn(t, os.Remove(filepath.Join(held, names[1]))) }
}

// TestCrashDuringParallelUploads loses first the primary and then all members while the archive has a hole.
func TestCrashDuringParallelUploads(t *testing.T) {
	full.Only(t)
	c, p := threeWithBackup(t)
	waitRestoreTestsPassed(c, 1)
	mustRun(t, p, "config", "set", "-p", "archive_timeout=0")
	p.Exec(cluster.Database, "CREATE TABLE marks (n int)")
	hole, release := makeHole(c, p)
	if r := p.CLI("backup", "verify"); r.Code != 0 {
		t.Errorf("a running upload counts as a gap: %s%s", r.Out, r.Err)
	}
	p.PowerOff()
	release()
	c.WaitPrimary(0, p)
	p.Start()
	c.WaitHealthy()
	archivedInState(c)
	storedSegment(c, hole)
	mustRun(t, p, "backup", "verify")

	hole, release = makeHole(c, c.WaitPrimary(0))
	loseAllData(c)
	release()
	restored := cluster.New(t).NewNode("copy", 0)
	r := restored.BootstrapOnly("--from-backup", c.State().RepositoryName(0), "--to", "latest")
	if r.Code != 0 || !strings.Contains(r.Err, hole) {
		t.Errorf("a copy: exit %d, want 0 and a warning about %s:\n%s", r.Code, hole, r.Err)
	}
	mustRun(t, p, "restore", "--to", "latest", "--yes")
	wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM marks", 4)
}

// TestParallelRestoreEqualsSerial restores across three timelines, with large segments and a new tablespace.
func TestParallelRestoreEqualsSerial(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	t.Parallel()
	c := cluster.New(t)
	c.WALSegmentMB = 64
	n := c.Bootstrap("n1")
	c.WaitHealthy()
	mustRun(t, n, "config", "set", "backup=pgbackrest", "restore_test_every=off")
	waitBackups(c, 1)
	n.Exec(cluster.Database, "CREATE TABLESPACE later LOCATION '"+makePostgresDir(c, "later")+"'",
		"CREATE TABLE marks (n int) TABLESPACE later")
	for timeline := range 3 {
		if timeline > 0 {
			runCommand(c, n, "restart", "--yes")
		}
		n.Exec(cluster.Database, "INSERT INTO marks VALUES (1)", "SELECT pg_switch_wal()")
		n.Exec(cluster.Database, "INSERT INTO marks VALUES (2)", "SELECT pg_switch_wal()")
	}
	createRestorePoint(c, "end")
	var ends []fsm.LSN
	for _, jobs := range []string{"1", "8"} {
		mustRun(t, n, "config", "set", "archive_jobs="+jobs)
		mustRun(t, n, "restore", "--to", "end", "--yes")
		wantNumber(t, n, "SELECT count(*) FROM marks", 6)
		restores := c.GroupState(0).PastRestores
		ends = append(ends, restores[len(restores)-1].Fork.At)
	}
	if left, _ := filepath.Glob(n.DataDir() + "/pg_wal/matriarch*"); ends[0] != ends[1] || len(left) > 0 {
		t.Errorf("the restores ended at %v, and left %v", ends, left)
	}
}
