package e2e

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// newSource creates a server that admits standbys, and keeps their WAL.
func newSource(t *testing.T, c *cluster.Cluster, settings ...string) *legacy {
	t.Helper()
	l := newLegacy(t, c, "old", settings...)
	l.admitStandbys()
	return l
}

const replicationRule = "host replication postgres 127.0.0.0/8 trust\n"

func (l *legacy) admitStandbys() {
	l.editFile("pg_hba.conf", func(s string) string { return replicationRule + s })
	l.psql("postgres", "ALTER SYSTEM SET wal_keep_size = '128MB'", "SELECT pg_reload_conf()")
}

// addStandby creates and starts a plain standby of the server in the directory of a node that has not joined.
func (l *legacy) addStandby(c *cluster.Cluster, name string, options ...string) *legacy {
	l.t.Helper()
	s := &legacy{Node: c.NewNode(name, l.Group), t: l.t, tools: l.tools}
	s.sock = filepath.Join(s.Dir, "sock")
	s.makeDirs()
	s.run("pg_basebackup", append(options, "-D", s.DataDir(), "-R", "-c", "fast", "--no-sync", "-d",
		"postgres://postgres@"+l.PG())...)
	s.editFile("postgresql.conf", func(text string) string {
		return text + fmt.Sprintf("listen_addresses = '%s'\nunix_socket_directories = '%s'\n", s.IP, s.sock)
	})
	s.editFile("postgresql.auto.conf", func(text string) string { return text + "wal_keep_size = 0\n" })
	s.startServer()
	return s
}

func (l *legacy) awaitValue(c *cluster.Cluster, database, sql, want string) {
	l.t.Helper()
	c.Eventually(l.Name+": "+sql, func() error {
		if got := l.psql(database, sql); got != want {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

// awaitStandbys waits until the standbys stream, and have replayed everything.
func (l *legacy) awaitStandbys(c *cluster.Cluster, standbys ...*legacy) {
	l.t.Helper()
	position := l.psql("postgres", "SELECT pg_current_wal_flush_lsn()")
	for _, s := range standbys {
		s.awaitValue(c, "postgres", "SELECT pg_last_wal_replay_lsn() >= '"+position+"' FROM pg_stat_wal_receiver "+
			"WHERE status = 'streaming'", "t")
	}
}

// shutDown stops a primary cleanly, and waits until its standbys have replayed what they have received.
func (l *legacy) shutDown(c *cluster.Cluster, standbys ...*legacy) {
	l.t.Helper()
	l.awaitStandbys(c, standbys...)
	l.stopServer(syscall.SIGINT)
	for _, s := range standbys {
		s.awaitValue(c, "postgres", "SELECT pg_last_wal_replay_lsn() = pg_last_wal_receive_lsn()", "t")
	}
}

// adoptAsMember runs join --adopt, and starts the node.
func (l *legacy) adoptAsMember(c *cluster.Cluster, first *legacy, flags ...string) {
	l.t.Helper()
	if r := l.JoinOnly(c.Token, first.Peer(), append(flags, "--adopt")...); r.Code != 0 {
		l.t.Fatalf("join --adopt of %s: %+v", l.Name, r)
	}
	l.Start()
}

// wantUnchangedStandby checks that a refused command has left a running standby, and no file of a node.
func (l *legacy) wantUnchangedStandby(r cluster.Result, words string) {
	l.t.Helper()
	wantRefusal(l.t, r, words)
	files, _ := filepath.Glob(l.Dir + "/*.json")
	_, err := os.Stat(l.Config())
	if err == nil || files != nil || l.psql("postgres", "SELECT pg_is_in_recovery()") != "t" {
		l.t.Fatalf("the refusal has promoted %s, or left its configuration file or %v", l.Name, files)
	}
}

// TestJoinAdoptsStandby adopts a primary and its streaming standby under writes, and fails over to that standby.
func TestJoinAdoptsStandby(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	primary := newSource(t, c)
	standby := primary.addStandby(c, "n2")
	client := startShopClient(c, primary.Node, standby.Node)
	client.waitOrder()
	standby.wantUnchangedStandby(standby.BootstrapOnly("--adopt"), "adopt its primary first")
	c.Adopt(primary.Node)
	c.WaitPrimary(0)
	data, postmaster := inode(t, standby.DataDir()), standby.PID(cluster.Postmaster)
	standby.adoptAsMember(c, primary)
	c.JoinArbiter("vote")
	c.WaitHealthy()
	client.wantNoFailures("both servers adopted")
	if inode(t, standby.DataDir()) != data || standby.PID(cluster.Postmaster) != postmaster {
		t.Error("the standby was cloned or restarted")
	}
	primary.PowerOff()
	c.WaitPrimary(0, primary.Node)
	client.waitOrder()
	client.check()
}

// TestJoinRefusesDivergedStandby promotes two copies at the same position, so that even their history files are equal.
func TestJoinRefusesDivergedStandby(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	source := newSource(t, c)
	primary, twin := source.addStandby(c, "n1"), source.addStandby(c, "twin")
	source.shutDown(c, primary, twin)
	for _, l := range []*legacy{primary, twin} {
		l.psql("shop", "SELECT pg_promote()", "INSERT INTO orders VALUES (length('"+l.Name+"'))")
		l.admitStandbys()
	}
	diverged := twin.addStandby(c, "n2")
	twin.awaitStandbys(c, diverged)
	for range 8 { // The primary has WAL at the standby's position.
		primary.psql("shop", "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 4000000))")
	}
	primary.psql("postgres", "SELECT pg_create_physical_replication_slot('keep', true)")
	c.Adopt(primary.Node)
	c.WaitPrimary(0)
	diverged.wantUnchangedStandby(diverged.JoinOnly(c.Token, primary.Peer(), "--adopt"), "is not in the history")
	if len(c.State().Nodes) != 1 {
		t.Error("the refused standby is a member")
	}

	t.Log("a plain join clones the primary, as the refusal has promised")
	diverged.stopServer(syscall.SIGINT)
	if r := diverged.JoinOnly(c.Token, primary.Peer()); r.Code != 0 {
		t.Fatalf("join: %+v", r)
	}
	diverged.Start()
	waitQueryResult(c, diverged.Node, "shop", "SELECT max(n) FROM orders", len(primary.Name))
}

// TestPromoteRefusesIncompleteStandby tries each state of a source in which its standby may be missing commits.
func TestPromoteRefusesIncompleteStandby(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	source := newSource(t, c)
	l, other := source.addStandby(c, "n1"), source.addStandby(c, "other")
	refuse := func(words string, flags ...string) {
		t.Helper()
		l.wantUnchangedStandby(l.BootstrapOnly(append(flags, "--adopt", "--promote", "--yes")...), words)
	}
	setRules := func(old, new string) {
		source.editFile("pg_hba.conf", func(s string) string { return strings.Replace(s, old, new, 1) })
	}
	const stillRuns, incomplete = "still running as a primary", "has not replayed a clean shutdown"
	l.psql("postgres", "ALTER SYSTEM SET primary_conninfo = 'user=postgres port=6432 target_session_attrs=primary "+
		"host="+source.IP+","+other.IP+"'", "SELECT pg_reload_conf()")
	refuse(stillRuns, "--accept-data-loss")

	t.Log("the source was killed")
	source.awaitStandbys(c, l)
	source.stopServer(syscall.SIGQUIT)
	refuse(incomplete)

	t.Log("the source has restarted, and rejects the standby")
	source.startServer()
	source.shutDown(c, l, other)
	setRules("8 trust\n", "8 reject\n")
	source.startServer()
	refuse("may be a primary")

	t.Log("the standby was cut off before the shutdown")
	setRules("8 reject\n", "8 trust\n")
	source.psql("shop", "SELECT pg_reload_conf()", "INSERT INTO orders VALUES (1)")
	source.awaitStandbys(c, l, other)
	setRules("8 trust\n", "8 reject\n")
	source.psql("shop", "SELECT pg_reload_conf()")
	source.awaitValue(c, "postgres", "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication", "0")
	source.psql("shop", "INSERT INTO orders VALUES (2)")
	source.stopServer(syscall.SIGINT)
	refuse(incomplete)

	t.Log("the source has failed over")
	other.psql("postgres", "SELECT pg_promote()")
	refuse(stillRuns)
	other.stopServer(syscall.SIGQUIT)
	l.adopt(c, "--promote", "--accept-data-loss", "--yes")
	l.Start()
	waitQueryResult(c, c.WaitPrimary(0), "shop", "SELECT count(*) FROM orders", 2)
}

// TestPromoteWaitsForReplay lets a reader hold up the replay of the source's shutdown, until PostgreSQL ends its
// session.
func TestPromoteWaitsForReplay(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	source := newSource(t, c, "max_standby_streaming_delay = 10s")
	l := source.addStandby(c, "n1")
	source.awaitStandbys(c, l)
	reader, err := pgx.Connect(t.Context(), "postgres://"+url.UserPassword("shop", shopPassword).String()+"@"+l.PG())
	l.must(err)
	defer reader.Close(t.Context())
	_, err = reader.Exec(t.Context(), "BEGIN; TABLE orders")
	l.must(err)
	source.psql("shop", "TRUNCATE orders")
	source.stopServer(syscall.SIGINT)
	if r := l.BootstrapOnly("--adopt", "--promote", "--dry-run"); r.Code != 0 {
		t.Errorf("the dry run: %+v", r)
	}
}

// awaitPeerPort waits until a started node listens, as 'systemctl start' does. Its server is not open yet.
func (l *legacy) awaitPeerPort(c *cluster.Cluster) {
	l.t.Helper()
	c.Eventually(l.Name+" listens", func() error {
		conn, err := new(net.Dialer).DialContext(l.t.Context(), "tcp", l.Peer())
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// TestMoveToNewHosts moves a source with an archive and a tablespace to two standbys, and fails over. Like a script, it
// joins the second host at once. That host's server has inherited the password of the source.
func TestMoveToNewHosts(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	archive := filepath.Join(c.Dir, "archive")
	source := newSource(t, c, "archive_mode = on", "archive_command = 'cp %p "+archive+"/%f'")
	space := func(name string) string { return filepath.Join(c.Dir, "space-"+name) }
	source.makeDirs(archive, space("old"), space("n1"), space("n2"))
	source.psql("shop", "CREATE TABLESPACE fast LOCATION '"+space("old")+"'", "ALTER TABLE orders SET TABLESPACE fast")
	first := source.addStandby(c, "n1", "-T", space("old")+"="+space("n1"))
	second := source.addStandby(c, "n2", "-T", space("old")+"="+space("n2"))
	second.stopServer(syscall.SIGINT)
	second.env = []string{"PGPASSWORD=of the source"}
	second.startServer()
	client := startShopClient(c, source.Node, first.Node, second.Node)
	client.waitOrder()
	source.shutDown(c, first, second)
	archived, _ := filepath.Glob(archive + "/*")

	if r := first.BootstrapOnly("--adopt", "--promote", "--dry-run"); r.Code != 0 ||
		!strings.Contains(r.Out+r.Err, "up to its source's shutdown at") {
		t.Fatalf("the dry run: %+v", r)
	}
	first.wantUnchangedStandby(first.BootstrapOnly("--adopt", "--promote"), "--yes")
	c.Nodes = []*cluster.Node{first.Node, second.Node, source.Node} // The other nodes join through the first one.
	first.adopt(c, "--promote", "--yes")
	first.Start()
	first.awaitPeerPort(c)
	data := inode(t, second.DataDir())
	second.adoptAsMember(c, first)
	client.waitOrder()
	c.JoinArbiter("vote")
	c.Nodes = append(c.Nodes[:2], c.Nodes[3])
	c.WaitHealthy()
	first.PowerOff()
	c.WaitPrimary(0, first.Node)
	client.waitOrder()
	client.check()
	if now, _ := filepath.Glob(archive + "/*"); len(now) != len(archived) || inode(t, second.DataDir()) != data {
		t.Errorf("n2 was cloned, or the source's archive has changed from %v to %v", archived, now)
	}
}

// TestMoveCitus moves a Citus cluster with a transaction that is committed on the coordinator and prepared on a worker.
func TestMoveCitus(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coordinator, w3, w7 := legacyCitus(t, c)
	var followers []*legacy
	for _, source := range []*legacy{coordinator, w3, w7} {
		source.admitStandbys()
		followers = append(followers, source.addStandby(c, "new-"+source.Name))
	}
	first, spare := followers[0], w3.addStandby(c, "new-a2")
	const gid = "citus_0_999999_999999_3"
	w3.psql("shop", "BEGIN", "INSERT INTO orders VALUES (1)", "PREPARE TRANSACTION '"+gid+"'")
	coordinator.psql("shop", "INSERT INTO pg_dist_transaction (groupid, gid) VALUES (3, '"+gid+"')")
	coordinator.shutDown(c, first)
	w3.shutDown(c, followers[1], spare)
	w7.shutDown(c, followers[2])
	c.Nodes = c.Nodes[3:]

	first.adopt(c, "--promote", "--yes")
	first.Start()
	first.awaitPeerPort(c)
	spare.wantUnchangedStandby(spare.JoinOnly(c.Token, first.Peer(), "--adopt"), "add --promote")
	wantRefusal(t, w7.JoinOnly(c.Token, first.Peer(), "--adopt"), "the coordinator has moved")
	for _, worker := range followers[1:] {
		worker.adoptAsMember(c, first, "--promote", "--yes")
	}
	data := inode(t, spare.DataDir())
	spare.Group = 0 // The command reads the group from the metadata.
	spare.adoptAsMember(c, first)
	spare.Group = 3
	w7.editFile("postgresql.conf", func(s string) string { return s + "log_connections = on\n" })
	w7.startServer()
	t.Cleanup(func() { w7.stopServer(syscall.SIGQUIT) })
	c.WaitHealthy()
	waitMetadataInSync(c, first.Node)
	waitQueryResult(c, followers[1].Node, "shop", "SELECT count(*) FROM orders", 2)
	waitQueryResult(c, followers[1].Node, "shop", "SELECT count(*) FROM pg_prepared_xacts", 0)
	followers[1].PowerOff()
	c.WaitPrimary(3, followers[1].Node)
	waitQueryResult(c, first.Node, "shop", "SELECT sum(n) FROM items", 5050)
	log, _ := os.ReadFile(filepath.Join(w7.Dir, "legacy.log"))
	if strings.Contains(string(log), "connection received") || inode(t, spare.DataDir()) != data {
		t.Errorf("the standby was cloned, or the former worker has received a connection:\n%s", log)
	}
}

// TestInterruptedPromotion lets each start of PostgreSQL in single-user mode fail, and repeats the command. The
// standby has Debian's layout, in which the configuration files are outside the data directory.
func TestInterruptedPromotion(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	source := newSource(t, c)
	l := source.addStandby(c, "n1")
	l.stopServer(syscall.SIGINT)
	etc, bin := filepath.Join(c.Dir, "etc"), filepath.Join(c.Dir, "bin")
	l.makeDirs(etc)
	for _, name := range []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"} {
		l.must(os.Rename(filepath.Join(l.DataDir(), name), filepath.Join(etc, name)))
	}
	l.editFile("../../etc/postgresql.conf", func(s string) string {
		return s + fmt.Sprintf("hba_file = '%s/pg_hba.conf'\nident_file = '%[1]s/pg_ident.conf'\n", etc)
	})
	l.run("pg_ctl", "start", "-D", l.DataDir(), "-l", etc+"/log", "-o", "--config-file="+etc+"/postgresql.conf")
	source.shutDown(c, l)

	programs, _ := filepath.Glob(l.tools.Dir + "/*")
	l.must(os.Mkdir(bin, 0o755))
	for _, program := range programs {
		l.must(os.Symlink(program, filepath.Join(bin, filepath.Base(program))))
	}
	l.must(os.Remove(bin + "/postgres"))
	const script = `#!/bin/sh
if [ "$1" = --single ] && echo >>%[1]s/starts && [ "$(wc -l <%[1]s/starts)" = %[2]d ]; then exit 1; fi
exec %[3]s "$@"
`
	for failing := 1; ; failing++ {
		_ = os.Remove(etc + "/starts")
		l.must(os.WriteFile(bin+"/postgres", fmt.Appendf(nil, script, etc, failing, l.tools.Path("postgres")), 0o755))
		consent := fmt.Sprint("--accept-data-loss=", failing > 1)
		r := l.BootstrapOnly("--adopt", "--promote", "--yes", "--pg-bin", bin, consent)
		if r.Code == 0 {
			t.Logf("%d attempts have failed", failing-1)
			break
		}
		if !strings.Contains(r.Err, "exit status 1") || failing > 30 {
			t.Fatalf("attempt %d: %+v", failing, r)
		}
		if failing == 1 { // The operator ends the outage by starting the source again.
			source.startServer()
			wantRefusal(t, l.BootstrapOnly("--adopt", "--promote", "--yes"), "still running as a primary")
			wantRefusal(t, l.BootstrapOnly("--adopt", "--yes"), "was interrupted")
			source.stopServer(syscall.SIGINT)
			wantRefusal(t, l.BootstrapOnly("--adopt", "--promote", "--yes"), "no longer follows its source")
		}
	}
	l.Start()
	waitQueryResult(c, c.WaitPrimary(0), "shop", "SELECT count(*) FROM orders", 1)
}
