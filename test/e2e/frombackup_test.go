package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// fromBackup starts a new cluster's first node from a repository.
func fromBackup(t *testing.T, name, to string, flags ...string) (*cluster.Cluster, *cluster.Node) {
	t.Helper()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin=" + pgtest.Bin()} // This is one word for the shell, even if the path is empty.
	n := c.NewNode("s0", 0)
	manual(t, "Create a new cluster from a backup").run(n, "matriarch-67bcb861-0",
		name+" "+strings.Join(append(flags, n.HostFlags()...), " "), "2026-03-01 11:42", to)
	n.Start()
	c.WaitPrimary(0)
	c.Token = n.NewToken("--uses", "9")
	return c, n
}

// archiveNow waits until all WAL of a primary is archived, and returns the name of the last segment.
func archiveNow(c *cluster.Cluster, p *cluster.Node) string {
	c.T.Helper()
	p.Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', '')")
	segment := query[string](c.T, p, "SELECT pg_walfile_name(pg_switch_wal())")
	const archivedUpTo = `SELECT count(*) FROM pg_stat_archiver
		WHERE length(last_archived_wal) >= 24 AND last_archived_wal >= '%s'`
	waitQueryResult(c, p, "postgres", fmt.Sprintf(archivedUpTo, segment), 1)
	return segment
}

// listRepository lists a group's files in the repository, with their sizes and modification times.
func listRepository(t *testing.T, name string) string {
	t.Helper()
	top := os.Getenv("PGBACKREST_REPO1_PATH")
	//nolint:gosec // The test created the directory.
	cmd := exec.CommandContext(t.Context(), "find", top+"/archive/"+name, top+"/backup/"+name, "-printf", "%p %s %T@\n")
	out, err := cmd.Output()
	require.NoError(t, err)
	return string(out)
}

// backedUpAlone starts a single node without Citus, and waits for its first backup. The backup contains a
// recovery_end_command that a restored copy must not run.
func backedUpAlone(t *testing.T) (c *cluster.Cluster, p *cluster.Node, name string) {
	t.Helper()
	needsPgBackRest(t)
	t.Parallel()
	c = cluster.New(t)
	p = c.Bootstrap("n1")
	c.WaitHealthy()
	waitQueryResult(c, p, "app", "SELECT 1", 1)
	p.Exec("app", "ALTER SYSTEM SET recovery_end_command = 'touch ran'", "ALTER SYSTEM SET work_mem = '7MB'",
		"CREATE TABLE kept AS SELECT 1 AS n")
	runCommand(c, p, "config", "set", "backup=pgbackrest")
	waitBackups(c, 1)
	return c, p, c.State().RepositoryName(0)
}

// TestFromBackup checks that a lost cluster can be recreated from its repository, and that the repository is not
// modified.
func TestFromBackup(t *testing.T) {
	prod, p, name := backedUpAlone(t)
	epoch := prod.GroupState(0).Epoch
	p.Kill9(cluster.Postmaster) // The remaining changes are on a later timeline than the backup.
	waitNextPrimary(prod, epoch)
	prod.WaitHealthy()
	p.Exec("app", "INSERT INTO kept VALUES (2)", "CREATE EXTENSION postgres_fdw",
		"CREATE SERVER billing FOREIGN DATA WRAPPER postgres_fdw OPTIONS (hostaddr '"+p.IP+"', port '6432')",
		"CREATE SUBSCRIPTION feed CONNECTION 'host="+p.IP+" port=1' PUBLICATION orders WITH (connect = false)",
		"ALTER SUBSCRIPTION feed ENABLE")
	password := query[string](t, p, "SELECT rolpassword FROM pg_authid WHERE oid = 10")
	archiveNow(prod, p)
	p.PowerOff()
	before := listRepository(t, name)

	c, s := fromBackup(t, name, fsm.Latest)
	const subscription = "SELECT concat_ws(' ', subenabled, subslotname, subconninfo) FROM pg_subscription"
	for sql, want := range map[string]string{
		"SELECT sum(n)::text FROM kept": "3",
		"SHOW work_mem":                 "7MB",
		subscription:                    "f host=/detached/",
		"SELECT srvoptions::text FROM pg_foreign_server": "{port=6432,host=/detached/" + p.IP + "}",

		"SELECT count(*)::text FROM pg_ls_dir('.') f WHERE f = 'ran'":                 "0",
		"SELECT count(*)::text FROM pg_authid WHERE rolpassword = '" + password + "'": "0",
	} {
		if got := query[string](t, s, sql); got != want {
			t.Errorf("%s: %s, want %s", sql, got, want)
		}
	}
	wantRefusal(t, s.CLI("config", "set", "backup=pgbackrest", "backup_name="+strings.TrimSuffix(name, "0")+"%g"),
		"was restored from")
	runCommand(c, s, "config", "set", "backup=pgbackrest")
	c.Join(0, "s1")
	c.WaitHealthy()
	waitBackups(c, 1)
	if after := listRepository(t, name); after != before {
		t.Errorf("the original's repository was\n%s\nand is\n%s", before, after)
	}
}

// TestFromBackupTargets checks that a restored copy stops at the requested target, and that invalid or harmful requests
// are refused.
func TestFromBackupTargets(t *testing.T) {
	full.Only(t)
	prod, p, name := backedUpAlone(t)
	runCommand(prod, p, "config", "set", "-p", "archive_timeout=0") // The test controls where the archive ends.
	runCommand(prod, p, "backup", "point", "release")
	p.Exec("app", "INSERT INTO kept VALUES (2)")
	backupEnd := prod.GroupState(0).Backups.Catalog[0].Ended.Unix()
	waitQueryResult(prod, p, "app", fmt.Sprintf("SELECT (now() > to_timestamp(%d))::int", backupEnd+1), 1)
	between := query[time.Time](t, p, "SELECT now()")
	p.Exec("app", "INSERT INTO kept VALUES (4)")
	archiveNow(prod, p)
	space := filepath.Join(p.Dir, "run", "space")
	p.Exec("app", "COPY (SELECT WHERE false) TO PROGRAM 'mkdir "+space+"'",
		"CREATE TABLESPACE space LOCATION '"+space+"'", "ALTER TABLE kept SET TABLESPACE space")
	segment := archiveNow(prod, p)
	archiveNow(prod, p)
	holds := func(to string, want int) {
		t.Helper()
		c, s := fromBackup(t, name, to, "--tablespace-map="+space+"="+space+"-copy")
		waitQueryResult(c, c.Join(0, "s1")[0], "app", "SELECT sum(n) FROM kept", want)
		if in, err := os.ReadDir(space); err != nil || len(in) != 1 {
			t.Errorf("production's tablespace directory has %v: %v", in, err)
		}
		s.Exec("app", "DROP TABLE kept")
		cluster.PowerOff(t, c.Nodes...)
		waitQueryResult(prod, p, "app", "SELECT sum(n) FROM kept", 7) // The copy had its own files.
	}
	holds(fsm.Latest, 7) // WAL replay creates the tablespace.

	n := cluster.New(t).NewNode("x", 0)
	wantRefusal(t, n.BootstrapOnly("--from-backup", "absent-0"), "stanza absent-0 was not found")
	wantRefusal(t, n.BootstrapOnly("--from-backup", name, "--to", "2020-01-01 00:00"), "no backup")
	wantRefusal(t, n.BootstrapOnly("--from-backup", name, "--to", "other"), "no restore point")
	now, mapping := time.Now().Format(time.RFC3339Nano), "--tablespace-map="+space+"="+space+"-copy"
	wantRefusal(t, n.BootstrapOnly("--from-backup", name, "--to", now, mapping), "no commit after")
	wantRefusal(t, n.BootstrapOnly("--from-backup", name), "--tablespace-map")
	for range fsm.MaxArchiveJobs { // A crash during parallel uploads can leave a hole only among the last segments.
		archiveNow(prod, p)
	}
	removeSegment(prod, segment)
	wantRefusal(t, n.BootstrapOnly("--from-backup", name), segment+" of "+name+" is missing")
	if left, _ := filepath.Glob(n.DataDir() + "*"); len(left) > 0 {
		t.Errorf("refused copies left %v", left)
	}
	createBackup(prod, p)
	epoch := prod.GroupState(0).Epoch
	p.Kill9(cluster.Postmaster) // The newest backup and timeline are later than the next two targets.
	waitNextPrimary(prod, epoch)
	prod.WaitHealthy()
	archiveNow(prod, p)
	holds("release", 1)
	holds(between.Format(time.RFC3339Nano), 3)
	holds(fsm.Latest, 7) // The backup contains the tablespace.
}

// TestFromBackupBranches checks that a restored copy follows the timeline that the operator names, and replays no WAL
// of the other branch.
func TestFromBackupBranches(t *testing.T) {
	full.Only(t)
	prod, p, name := backedUpAlone(t)
	// No segment of the restored timeline is archived.
	runCommand(prod, p, "config", "set", "-p", "archive_timeout=0")
	createRestorePoint(prod, "one")
	p.Exec("app", "INSERT INTO kept VALUES (2)")
	left, _ := prod.GroupState(0).LastGrant()
	mustRun(t, p, "restore", "--to", "one", "--yes")
	waitNumber(prod, p, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'", 0)
	restored, _ := prod.GroupState(0).LastGrant()
	p.PowerOff()

	refused := cluster.New(t).NewNode("x", 0).BootstrapOnly("--from-backup", name)
	for tl, sum := range map[fsm.Timeline]int{left.Timeline: 3, restored.Timeline: 1} {
		choice := fmt.Sprint("--timeline ", tl)
		wantRefusal(t, refused, choice)
		_, s := fromBackup(t, name, fsm.Latest, choice)
		wantNumber(t, s, "SELECT sum(n) FROM kept", sum)
	}
}

// hideCitus returns the bin directory of a PostgreSQL installation in which Matriarch finds no Citus.
func hideCitus(t *testing.T) string {
	t.Helper()
	dir := pgtest.OpenDir(t)
	bin, lib := filepath.Join(dir, "bin"), filepath.Join(dir, "lib")
	require.NoError(t, os.Mkdir(lib, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(lib, "plpgsql.so"), nil, 0o644))
	require.NoError(t, os.Symlink(pgtest.Tools(t).Dir, bin))
	return bin
}

// TestCopyBesideProduction restores a copy from a backup that was taken during a shard move. The copy must not change
// production, or even try to connect to it.
func TestCopyBesideProduction(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	prod := startGroupsWithBackups(t, []string{"a1"}, []string{"b1"})
	coord, a, b := prod.WaitPrimary(0), prod.WaitPrimary(1), prod.WaitPrimary(2)
	waitMetadataInSync(prod, coord)
	runCommand(prod, coord, "config", "set", "-p", "archive_timeout=0") // The test controls where each archive ends.
	coord.Exec("app", "CREATE TABLE accounts (id int PRIMARY KEY, balance int)",
		"SELECT create_distributed_table('accounts', 'id', shard_count => 4)",
		"INSERT INTO accounts SELECT n, 10 FROM generate_series(1, 100) n", "CREATE ROLE shop LOGIN",
		"INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password=secret')")
	hold, err := coord.Connect(t.Context(), "app")
	require.NoError(t, err)
	defer hold.Close(context.WithoutCancel(t.Context()))
	// The move replicates, and then waits for this writer.
	const lockShards = "BEGIN; SELECT lock_shard_metadata(5, array_agg(shardid)) FROM pg_dist_shard"
	_, err = hold.Exec(t.Context(), lockShards)
	require.NoError(t, err)
	coord.Exec("app", "SELECT citus_set_node_property('"+a.IP+"', 6432, 'shouldhaveshards', false)",
		"SELECT citus_rebalance_start(drain_only => true, shard_transfer_mode => 'force_logical')")
	waitQueryResult(prod, b, "app", "SELECT count(*) FROM pg_subscription WHERE subenabled", 1)
	a.Exec("postgres", "BEGIN", "CREATE TABLE undecided ()", "PREPARE TRANSACTION 'of a client'")
	for _, g := range []string{"0", "1", "2"} {
		createBackup(prod, coord, "--group", g)
	}
	waitRestorePoint(prod, time.Now())
	archiveNow(prod, b) // This group's archive ends before the other archives, and before the next table.
	coord.Exec("app", "CREATE TABLE too_late ()")
	waitRestorePoint(prod, time.Now())
	archiveNow(prod, coord)
	archiveNow(prod, a)

	describeProduction := func() (out string) {
		for _, p := range []*cluster.Node{coord, a, b} {
			for _, of := range []string{
				"nodeid, nodename, nodeport FROM pg_dist_node WHERE noderole = 'primary'",
				"shardid, groupid FROM pg_dist_placement",
				"* FROM pg_dist_cleanup",
				"job_id, state FROM pg_dist_background_job",
				"gid FROM pg_prepared_xacts",
				"slot_name, active FROM pg_replication_slots WHERE slot_type = 'logical'",
				"subname, subenabled FROM pg_subscription",
				"pubname FROM pg_publication",
				"typname FROM pg_type WHERE typname LIKE 'accounts%'",
				"sum(balance) FROM accounts",
			} {
				sql := "SELECT coalesce(string_agg(x::text, ' ' ORDER BY x::text), '') FROM (SELECT " + of + ") x"
				out += p.Name + " " + query[string](t, p, sql) + "\n"
			}
		}
		return out
	}
	before := describeProduction()

	refused := cluster.New(t).NewNode("x", 0)
	wantRefusal(t, refused.BootstrapOnly("--from-backup", prod.State().RepositoryName(0), "--pg-bin", hideCitus(t)),
		"the backup uses Citus, and the PostgreSQL in")
	require.NoFileExists(t, refused.Config())

	c, s := fromBackup(t, prod.State().RepositoryName(0), fsm.Latest)
	waitQueryResult(c, s, "app", "SELECT count(*) FROM pg_dist_node WHERE nodename LIKE '/detached/%' AND groupid > 0",
		2)
	for g := 1; g <= 2; g++ {
		w := c.NewNode(fmt.Sprint("s", g), g)
		wantRefusal(t, w.JoinOnly(c.Token, s.Peer()), "join --from-backup")
		manual(t, "Add the workers of a copy").run(w, "10.0.1.11:7400", s.Peer(), "mt1....", c.Token, "--group 1",
			strings.Join(w.HostFlags(), " "))
		w.Start()
	}
	c.WaitHealthy()
	waitMetadataInSync(c, s)
	waitQueryResult(c, s, "app", "SELECT count(*) FROM pg_class WHERE relname = 'too_late'", 0)
	waitQueryResult(c, s, "app", "SELECT count(*) FROM pg_dist_background_job WHERE state = 'cancelled'", 1)
	waitQueryResult(c, s, "app", "SELECT count(*) FROM pg_dist_authinfo", 0)
	for _, n := range c.Nodes {
		waitQueryResult(c, n, "app", "SELECT sum(balance) FROM accounts", 1000)
	}
	c.Named("s1").Exec("postgres", "ROLLBACK PREPARED 'of a client'")
	s.Exec("app", "CALL citus_cleanup_orphaned_resources()", "SELECT recover_prepared_transactions()",
		"UPDATE accounts SET balance = 0", "DROP TABLE accounts")
	waitQueryResult(c, s, "app", "SELECT count(*) FROM pg_dist_cleanup", 0)
	waitQueryResult(c, c.Named("s2"), "app", "SELECT count(*) FROM pg_subscription", 0)

	if after := describeProduction(); after != before {
		t.Errorf("production was\n%s\nand is\n%s", before, after)
	}
	for _, n := range c.Nodes { // Production would reject the copy's certificate, and the copy would log that.
		log, err := os.ReadFile(filepath.Join(n.Dir, "postgresql.log"))
		if network := a.IP[:strings.LastIndex(a.IP, ".")+1]; err != nil || strings.Contains(string(log), network) {
			t.Errorf("%s has tried to reach production: %v\n%s", n.Name, err, log)
		}
	}
	a.Exec("postgres", "COMMIT PREPARED 'of a client'")
	_ = hold.Close(t.Context())
	waitQueryResult(prod, coord, "app", "SELECT count(*) FROM pg_dist_background_job WHERE state = 'finished'", 1)
	waitQueryResult(prod, coord, "app", "SELECT sum(balance) FROM accounts", 1000)
}
