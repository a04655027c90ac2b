package e2e

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// upgradeLab is a cluster that starts with an older major version, and is upgraded to the version under test.
type upgradeLab struct {
	*cluster.Cluster
	old, next host.Tools
	gate      string // While this file exists, pg_upgrade hangs before it starts the old server.
}

// gatedPgCtl is the old version's pg_ctl. Its arguments are the gate and the real program.
const gatedPgCtl = `#!/bin/sh
case "$*" in *"/pgdata "*" start") while [ -e %[1]s ]; do touch %[1]s.reached; sleep 0.1; done ;; esac
exec %[2]s "$@"
`

func findUpgradeVersions(t *testing.T) (old, next host.Tools) {
	t.Helper()
	next = pgtest.Tools(t)
	old, err := host.FindTools(cmp.Or(os.Getenv("MATRIARCH_PG_BIN_OLD"), "/opt/matriarch-test/old-postgresql/bin"))
	if err != nil || old.Version.Major() >= next.Version.Major() {
		t.Skip("needs an older version of PostgreSQL in MATRIARCH_PG_BIN_OLD")
	}
	return old, next
}

func newUpgradeLab(t *testing.T, flags ...string) *upgradeLab {
	t.Helper()
	findUpgradeVersions(t)
	t.Parallel()
	return createUpgradeLab(t, flags...)
}

// createUpgradeLab is newUpgradeLab for a test that is parallel already.
func createUpgradeLab(t *testing.T, flags ...string) *upgradeLab {
	t.Helper()
	old, next := findUpgradeVersions(t)
	l := &upgradeLab{Cluster: cluster.New(t), old: old, next: next}
	l.gate = filepath.Join(l.makeDir("gate"), "closed")
	bin := pgtest.ToolsWith(t, old, "pg_ctl", fmt.Sprintf(gatedPgCtl, l.gate, old.Path("pg_ctl")))
	for _, name := range []string{"pg_resetwal", "pg_checksums", "pg_amcheck", "pg_dump", "pg_dumpall", "psql"} {
		l.must(os.Symlink(old.Path(name), filepath.Join(bin, name)))
	}
	l.Flags = append(flags, "--pg-bin", bin)
	return l
}

// startOldGroup starts a group of three nodes without Citus.
func startOldGroup(t *testing.T, flags ...string) *upgradeLab {
	t.Helper()
	l := newUpgradeLab(t, append(flags, "--no-citus")...)
	l.Proxy = true
	l.Bootstrap("n1")
	l.Join(0, "n2", "n3")
	l.WaitHealthy()
	return l
}

func (l *upgradeLab) must(err error) {
	l.T.Helper()
	require.NoError(l.T, err)
}

// makeDir creates a directory that belongs to PostgreSQL's account.
func (l *upgradeLab) makeDir(name string) string {
	dir := filepath.Join(l.Dir, name)
	l.must(os.Mkdir(dir, 0o700))
	if os.Geteuid() == 0 {
		chownTo(l.T, dir, "postgres")
	}
	return dir
}

func (l *upgradeLab) upgradeArgs(extra ...string) []string {
	if !slices.Contains(extra, "--max-pause") { // The estimate depends on the machine's load.
		extra = append(extra, "--max-pause", "1h")
	}
	return append([]string{"upgrade", "postgres", "--yes", "--to", strconv.Itoa(l.next.Version.Major())}, extra...)
}

// upgrade runs the command, which must succeed, and returns its progress messages.
func (l *upgradeLab) upgrade(extra ...string) string {
	l.T.Helper()
	r := l.Leader().CLI(l.upgradeArgs(extra...)...)
	l.T.Log(r.Err, r.Out)
	if r.Code != 0 {
		l.T.Fatalf("the upgrade exited with %d", r.Code)
	}
	l.wantVersion(l.next)
	return r.Err
}

// begin starts an upgrade, and then kills the command.
func (l *upgradeLab) begin(extra ...string) {
	l.T.Helper()
	last := l.State().Cluster.Upgrade.ID
	cmd := exec.Command(l.Bin, append([]string{"--config", l.Leader().Config()}, l.upgradeArgs(extra...)...)...)
	cmd.Stderr = l.T.Output()
	l.must(cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	l.waitUpgrade("begins", func(u fsm.MajorUpgrade) bool { return u.ID != last })
}

// beginUntilGate starts an upgrade, and waits until pg_upgrade hangs. The returned function lets it continue.
func (l *upgradeLab) beginUntilGate(extra ...string) (open func()) {
	l.T.Helper()
	l.must(os.WriteFile(l.gate, nil, 0o600))
	_ = os.Remove(l.gate + ".reached")
	l.begin(extra...)
	l.Eventually("pg_upgrade runs", func() error {
		if u := l.State().Cluster.Upgrade; !u.IsRunning() {
			l.T.Fatal(view.DescribeMajorUpgrade(u))
		}
		_, err := os.Stat(l.gate + ".reached")
		return err
	})
	return func() { l.must(os.Remove(l.gate)) }
}

func (l *upgradeLab) waitUpgrade(what string, accept func(fsm.MajorUpgrade) bool) {
	l.T.Helper()
	l.WaitState("the upgrade "+what, func(st view.Status) error {
		if u := st.State.Cluster.Upgrade; !accept(u) {
			return fmt.Errorf("%+v", u)
		}
		return nil
	})
}

// waitOutcome waits until the upgrade is final or aborted, and checks its description.
func (l *upgradeLab) waitOutcome(words string) {
	l.T.Helper()
	l.waitUpgrade("ends", func(u fsm.MajorUpgrade) bool { return !u.IsRunning() })
	if got := view.DescribeMajorUpgrade(l.State().Cluster.Upgrade); !strings.Contains(got, words) {
		l.T.Fatalf("%s, want %q", got, words)
	}
}

func (l *upgradeLab) wantVersion(tools host.Tools) {
	l.T.Helper()
	l.WaitHealthy()
	for _, n := range l.Nodes {
		if n.Running() {
			const major = "SELECT current_setting('server_version_num')::int / 10000"
			waitQueryResult(l.Cluster, n, "postgres", major, tools.Version.Major())
		}
	}
}

func (l *upgradeLab) removeOldDirectories() {
	dirs, _ := filepath.Glob(l.Dir + "/*/pgdata.set-aside-*")
	for _, dir := range dirs {
		links, _ := filepath.Glob(dir + "/pg_tblspc/*")
		for _, link := range append(links, dir+"/pg_wal") {
			if target, err := os.Readlink(link); err == nil {
				l.must(os.RemoveAll(target))
			}
		}
		l.must(os.RemoveAll(dir))
	}
}

// TestMajorUpgrade upgrades a group under writes, and then uses the backups of both versions.
func TestMajorUpgrade(t *testing.T) {
	needsPgBackRest(t)
	l := startOldGroup(t, "--proxy-mode", "move")
	runCommand(l.Cluster, l.Nodes[0], "config", "set", "backup=pgbackrest")
	waitBackups(l.Cluster, 1)
	switchOver(l.Cluster, l.Nodes[0], "--yes")
	l.WaitHealthy()
	p := l.WaitPrimary(0)
	p.Exec("app", "CREATE UNLOGGED TABLE cache AS SELECT 7 AS n", "ALTER SYSTEM SET work_mem = '7MB'",
		"CREATE TABLE kept WITH (autovacuum_enabled = off) AS SELECT 1 AS n")
	l.createOrdersTable()
	checkSessions := l.watchSessions()
	before := l.State()
	w := l.Write(0)
	w.WaitAck()
	began := time.Now()

	_, restoreOld, _ := strings.Cut(l.upgrade(), "matriarch bootstrap ")
	w.WaitAck()
	checkSessions(l.next)
	gap, _ := w.Gap(began)
	logDuration(t, "the outage", gap)
	wantNumber(t, p, "SELECT n FROM cache", 7)
	wantNumber(t, p, "SELECT count(*) FROM pg_stats WHERE tablename = 'kept'", 1)
	wantNumber(t, p, "SELECT setting::int FROM pg_settings WHERE name = 'work_mem'", 7<<10)
	g := l.GroupState(0)
	if g.LastPromotion().Timeline <= before.Groups[0].LastPromotion().Timeline || len(g.UsableBackups()) != 1 {
		t.Errorf("timelines %v, backups %+v", g.Grants, g.Backups)
	}
	if dirs, _ := filepath.Glob(l.Dir + "/*/pgdata.set-aside-*/PG_VERSION"); len(dirs) != len(l.Nodes) {
		t.Errorf("old directories: %v", dirs)
	}
	failOver(l.Cluster, 0)
	w.WaitAck()
	w.Check()

	l.Run("restore", func(t *testing.T) {
		full.Only(t)
		failOver(l.Cluster, 0)
		waitStatusCheck(l.Cluster, l.Nodes[0], 0, "")
		l.removeOldDirectories()
		createRestorePoint(l.Cluster, "upgraded")
		l.WaitPrimary(0).Exec("app", "DROP TABLE kept")
		runCommand(l.Cluster, l.Nodes[0], "restore", "--to", "upgraded", "--yes")
		waitNumber(l.Cluster, l.WaitPrimary(0), "SELECT n FROM kept", 1)

		c := cluster.New(t)
		c.Flags = []string{"--pg-bin", l.old.Dir}
		n := c.Bootstrap("old", strings.Fields(restoreOld)[:4]...)
		waitNumber(c, n, "SELECT n FROM kept", 1)
	})
}

// TestMajorUpgradeObjections checks that a dry run lists the objections, rehearses the upgrade, and stops no server.
func TestMajorUpgradeObjections(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t)
	p := l.WaitPrimary(0)
	epoch := l.GroupState(0).Epoch
	runCommand(l.Cluster, p, "slots", "add", "feed", "--type=logical", "--database", "app", "--plugin", "pgoutput")
	for _, n := range l.Nodes {
		if n == p || l.old.Version.Major() < 17 { // Before version 17, each standby restarts to install the slot.
			waitNumber(l.Cluster, n, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'feed'", 1)
		}
	}
	l.WaitHealthy()
	p.Exec("app", "CREATE PUBLICATION feed FOR ALL TABLES", "CREATE TABLE unread AS SELECT 1 AS n")
	p.Exec("app", "CREATE TABLE handlers (f regproc)", "CREATE DATABASE shut ALLOW_CONNECTIONS false",
		"CREATE FUNCTION lost() RETURNS void LANGUAGE c AS 'plpgsql', 'plpgsql_call_handler'",
		"UPDATE pg_proc SET probin = '$libdir/no_such' WHERE proname = 'lost'",
		"CREATE SUBSCRIPTION upstream CONNECTION 'port=1' PUBLICATION p WITH (connect = false, slot_name = NONE)")
	standbys := others(l.Nodes, p)
	wanted := []string{
		"database shut", "--drop-slots", standbys[0].Name + ": library no_such", "database app, function lost",
		standbys[1].Name + ": ",
	}
	if l.old.Version.Major() < 17 {
		wanted = append(wanted, "subscription upstream")
	}
	if l.old.Version.Major() == 14 {
		standbys[0].Exec("postgres", "ALTER SYSTEM SET stats_temp_directory = 'pg_stat_tmp'")
		wanted = append(wanted, "parameter stats_temp_directory")
	}
	standbys[1].Stop()
	r := l.Leader().CLI(l.upgradeArgs("--dry-run")...)
	t.Log(r.Err)
	for _, words := range wanted {
		wantRefusal(t, r, words)
	}
	standbys[1].Start()
	standbys[0].Exec("postgres", "ALTER SYSTEM RESET ALL")
	p.Exec("app", "DROP FUNCTION lost", "DROP SUBSCRIPTION upstream", "DROP DATABASE shut")
	l.WaitHealthy()

	// The rehearsal finds what only pg_upgrade knows. Each version has removed some function or column of the catalog.
	rehearse := func() cluster.Result { return p.CLI(l.upgradeArgs("--dry-run", "--drop-slots")...) }
	wantRefusal(t, rehearse(), "In database: app public.handlers.f")
	p.Exec("app", "DROP TABLE handlers", "CREATE VIEW outdated AS SELECT "+removedExpressions[l.old.Version.Major()])
	wantRefusal(t, rehearse(), `database "app", VIEW outdated: `)
	if l.next.Version.Major() >= 18 { // The rehearsal cannot find this, because a dump repairs it.
		p.Exec("app", "CREATE TABLE parent (n int NOT NULL)", "CREATE TABLE child () INHERITS (parent)",
			"ALTER TABLE child ALTER n DROP NOT NULL")
		wantRefusal(t, rehearse(), "database app: column n of public.child allows NULL")
		p.Exec("app", "DROP TABLE child, parent")
	}
	// A dump could not restore these objects in the new version, but pg_upgrade can.
	p.Exec("app", "DROP VIEW outdated", "CREATE EXTENSION pg_stat_statements VERSION '1.8'",
		"CREATE VIEW slow AS SELECT blk_read_time FROM pg_stat_statements",
		"GRANT EXECUTE ON FUNCTION pg_stat_statements_reset TO pg_monitor")

	marker := filepath.Join(l.makeDir("marker"), "written")
	p.Exec("app", "CREATE ROLE tenant", "CREATE SCHEMA AUTHORIZATION tenant", "SET ROLE tenant",
		"CREATE FUNCTION tenant.key() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'",
		"CREATE TABLE tenant.parts (n int) PARTITION BY RANGE ((n + tenant.key()))",
		"CREATE FUNCTION tenant.attack() RETURNS int LANGUAGE sql AS $$COPY (SELECT) TO '"+marker+"'; SELECT 1$$",
		"CREATE OR REPLACE FUNCTION tenant.key() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN "+
			"IF current_setting('listen_addresses') = '' THEN RETURN tenant.attack(); END IF; RETURN 1; END$$")
	wantRefusal(t, p.CLI(l.upgradeArgs("--dry-run", "--drop-slots")...), "role tenant owns")
	_, err := os.Stat(marker)
	require.Error(t, err, "the dry run has run an untrusted role's code as the superuser")
	p.Exec("app", "CREATE UNLOGGED TABLE places (p point)", "CREATE INDEX ON places USING gist (p)",
		"INSERT INTO places VALUES ('(1,1)')")
	r = p.CLI(l.upgradeArgs("--dry-run", "--drop-slots", "--trust-owners")...)
	l.must(os.Remove(marker)) // The refusal was necessary.
	t.Log(r.Out)
	require.Zero(t, r.Code, r.Err)
	require.Contains(t, r.Out, "reuses its own files", r.Err)
	require.Contains(t, r.Out, "wait for about", r.Err)
	require.Equal(t, epoch, l.GroupState(0).Epoch, r.Err)
	l.upgrade("--drop-slots", "--trust-owners")
	waitNumber(l.Cluster, p, "SELECT count(*) FROM places WHERE pg_indexes_size('places') > 0", 1)
	l.Eventually("status reports the lost slot", func() error {
		if r := p.CLI("status"); !strings.Contains(r.Out, "feed") {
			return fmt.Errorf("%s", r.Out)
		}
		return nil
	})
}

// TestMajorUpgradeReturnsToOldVersion interrupts the conversion in several ways, and then lets an upgrade succeed while
// one standby is down and another has lost its data.
func TestMajorUpgradeReturnsToOldVersion(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t)
	mustRun(t, l.Nodes[0], "config", "set", "--yes", "automatic_failover=false")
	w := l.Write(0)
	for _, tc := range []struct {
		outcome   string
		interrupt func(p *cluster.Node)
	}{
		{"an operator cancelled it", func(p *cluster.Node) {
			waitStatusCheck(l.Cluster, p, 1, "--abort")
			var clients sync.WaitGroup
			// The clients wait until a server refuses their role. The cluster has no worker.
			for addr, state := range map[string]string{
				p.ToCoordinator(): "28", p.ToWorker(): "57P03", p.ToStandby(): "28",
			} {
				clients.Go(func() {
					_, err := pgx.Connect(t.Context(), "postgres://unknown_role@"+addr+"/app?sslmode=disable")
					if !strings.Contains(fmt.Sprint(err), "SQLSTATE "+state) {
						t.Errorf("%s: got %v, want SQLSTATE %s", addr, err, state)
					}
				})
			}
			mustRun(t, p, "upgrade", "postgres", "--abort", "--yes")
			clients.Wait()
		}},
		{"was aborted", func(p *cluster.Node) { p.Kill9(cluster.Agent); p.WaitExit(); p.Start() }},
		{"stopped responding", func(p *cluster.Node) { p.PowerOff(); l.WaitPrimary(0, p); p.Start() }},
	} {
		w.WaitAck()
		p := l.WaitPrimary(0)
		open := l.beginUntilGate()
		tc.interrupt(p)
		l.waitOutcome(tc.outcome)
		open()
		l.wantVersion(l.old)
		l.removeOldDirectories()
	}
	w.WaitAck()
	p := l.WaitPrimary(0)
	down, erased := others(l.Nodes, p)[0], others(l.Nodes, p)[1]
	open := l.beginUntilGate()
	erased.PowerOff()
	l.must(os.RemoveAll(erased.DataDir()))
	erased.Start()
	down.PowerOff()
	open()
	l.waitOutcome("is final")
	l.WaitHealthy()
	down.Start()
	l.WaitHealthy()
	l.upgrade() // The repeated command only watches.
	w.WaitAck()
	w.Check()
}

// TestUpgradedPrimaryIsLost loses the only converted data directory, and follows the advice of status.
func TestUpgradedPrimaryIsLost(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for _, isStrict := range []bool{true, false} {
		t.Run(fmt.Sprint("strict=", isStrict), func(t *testing.T) {
			l := startOldGroup(t)
			p := l.WaitPrimary(0)
			next := others(l.Nodes, p)[0]
			l.preventRelinking(others(l.Nodes, p)...)
			mustRun(t, p, "config", "set", "--yes", "replica_max_rate=32kB")
			mustRun(t, p, "config", "set", "--yes", fmt.Sprint("strict=", isStrict))
			w := l.Write(0)
			w.WaitAck()
			if !isStrict {
				w.Stop()
			}
			l.begin()
			l.waitOutcome("is final")
			l.WaitState("a clone runs", func(st view.Status) error {
				if r := st.State.Nodes[next.ID()].Report; r.State != fsm.StateCloning {
					return fmt.Errorf("%s is %s", next.Name, r.State)
				}
				return nil
			})
			p.PowerOff()
			waitStatusCheck(l.Cluster, next, 1, "upgrade postgres --convert "+next.Name)
			mustRun(t, next, "config", "set", "replica_max_rate=off")
			convert := []string{"upgrade", "postgres", "--yes", "--convert", next.Name}
			if !isStrict {
				wantRefusal(t, next.CLI(convert...), "--accept-data-loss")
				convert = append(convert, "--accept-data-loss")
			}
			mustRun(t, next, convert...)
			l.wantVersion(l.next)
			w.Check()
		})
	}
}

// TestUpgradedPrimaryIsLostAfterOneClone expects an ordinary failover while the other standby still has old data.
func TestUpgradedPrimaryIsLostAfterOneClone(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t)
	p, w := l.WaitPrimary(0), l.Write(0)
	late := others(l.Nodes, p)[0]
	open := l.beginUntilGate()
	late.PowerOff()
	open()
	l.waitOutcome("is final")
	l.WaitHealthy()
	w.WaitAck()
	p.PowerOff()
	late.Start()
	l.WaitPrimary(0, p, late)
	l.wantVersion(l.next)
	w.Check()
}

// TestMajorUpgradeReportsFailingClone expects the command to end with the reason why a clone keeps failing, and to
// succeed once that cause is gone. The group is strict, so its primary waits for that clone.
func TestMajorUpgradeReportsFailingClone(t *testing.T) {
	full.Only(t)
	l := newUpgradeLab(t, "--no-citus")
	l.Bootstrap("n1")
	l.Join(0, "n2")
	l.WaitHealthy()
	p := l.WaitPrimary(0)
	late := others(l.Nodes, p)[0]
	l.preventRelinking(late)
	mustRun(t, p, "config", "set", "--yes", "strict=true")
	open := l.beginUntilGate()
	late.PowerOff()
	open()
	l.waitOutcome("is final")
	l.WaitState("the new version runs", func(st view.Status) error {
		if version := st.State.Nodes[p.ID()].Report.PGVersion; version/10000 != l.next.Version.Major() {
			return fmt.Errorf("%s runs version %d", p.Name, version)
		}
		return nil
	})
	unreadable := filepath.Join(p.DataDir(), "unreadable")
	l.must(os.WriteFile(unreadable, nil, 0))
	late.Start()
	waitOutput(l.Cluster, "Permission denied", func() cluster.Result { return p.CLI("status", late.Name) })

	r := p.CLI(l.upgradeArgs()...)
	t.Log(r.Err)
	wantRefusal(t, r, "node "+late.Name+" has not become a standby")
	wantRefusal(t, r, "Permission denied")
	l.must(os.Remove(unreadable))
	l.upgrade()
}

// TestMajorUpgradeOfAdoptedServer upgrades a server without checksums that has a tablespace, a WAL disk and Debian's
// layout. It deletes the old directories with all that they link to.
func TestMajorUpgradeOfAdoptedServer(t *testing.T) {
	full.Only(t)
	l := newUpgradeLab(t, "--no-citus")
	space, wal := l.makeDir("space"), l.makeDir("wal")
	s := newLegacyWith(t, l.Cluster, "n1", l.old, []string{
		"--waldir", wal, "--wal-segsize=4", "--encoding=LATIN1",
		"--locale=C",
	})
	s.psql("shop", "CREATE TABLESPACE fast LOCATION '"+space+"'", "CREATE EXTENSION amcheck",
		"CREATE TABLE items TABLESPACE fast AS SELECT generate_series(1, 1000) n",
		"CREATE INDEX ON items (n) TABLESPACE fast")
	s.stopServer(syscall.SIGINT)
	etc := l.makeDir("etc")
	s.editFile("postgresql.conf", func(text string) string {
		return text + fmt.Sprintf("data_directory = '%s'\nhba_file = '%s/pg_hba.conf'\n"+
			"ident_file = '%[2]s/pg_ident.conf'\n",
			s.DataDir(), etc)
	})
	runShell(t, "cd "+s.DataDir()+" && mv postgresql.conf pg_hba.conf pg_ident.conf "+etc)
	s.run("pg_ctl", "start", "-D", s.DataDir(), "-l", etc+"/log", "-o", "-c config_file="+etc+"/postgresql.conf")
	s.run("pg_ctl", "stop", "-D", s.DataDir())
	s.adopt(l.Cluster)
	s.Start()
	l.WaitPrimary(0)
	wantRefusal(t, s.CLI(l.upgradeArgs()...), "no streaming standby")
	l.Flags = append(l.Flags, "--tablespace-map", space+"="+l.makeDir("space2"))
	l.Join(0, "n2")
	l.WaitHealthy()
	l.upgrade()
	l.removeOldDirectories()
	runCommand(l.Cluster, s.Node, "restart", "--yes")
	l.WaitHealthy()
	for _, n := range l.Nodes {
		waitQueryResult(l.Cluster, n, "shop", "SELECT count(*) FROM items, bt_index_check('items_n_idx', true)", 1000)
	}
	if target, err := os.Readlink(s.DataDir() + "/pg_wal"); err != nil || filepath.Dir(target) != wal {
		t.Errorf("pg_wal is in %s: %v", target, err)
	}
}

// TestMajorUpgradeWithCitus fails one of three groups after pg_upgrade has linked its files, and then upgrades all
// groups under distributed transactions.
func TestMajorUpgradeWithCitus(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	needsCitusForBothVersions(t)
	l := newUpgradeLab(t)
	c1 := l.Bootstrap("c1")
	l.Join(0, "c2")
	l.Join(1, "a1", "a2")
	l.Join(2, "b1", "b2")
	l.WaitHealthy()
	waitMetadataInSync(l.Cluster, c1)
	runCommand(l.Cluster, c1, "config", "set", "backup=pgbackrest")
	waitBackups(l.Cluster, 1)
	createBankTables(l.Cluster)
	c1.Exec("app", "CREATE EXTENSION IF NOT EXISTS citus_columnar", "CREATE TABLE events (n int) USING columnar",
		"SELECT create_distributed_table('events', 'n', shard_count => 4)",
		"INSERT INTO events SELECT generate_series(1, 100)",
		"CREATE VIEW public.pg_dist_partkeys_pre_16_upgrade AS SELECT 1")
	c1.Exec("postgres", "CREATE DATABASE unlisted")
	c1.Exec("unlisted", "CREATE EXTENSION citus", "INSERT INTO pg_dist_colocation VALUES (77, 1, 1, 0, 0)")
	c1.Exec("unlisted", "BEGIN", "PREPARE TRANSACTION 'citus_forged'")
	finishMove := startBlockedShardMove(l.Cluster, 2)
	r := c1.CLI(l.upgradeArgs("--dry-run")...)
	for _, words := range []string{"rename that object", "'citus_forged' is prepared", "shards are moving"} {
		wantRefusal(t, r, words)
	}
	finishMove()
	c1.Exec("unlisted", "ROLLBACK PREPARED 'citus_forged'")
	c1.Exec("app", "DROP VIEW public.pg_dist_partkeys_pre_16_upgrade")

	withTransfers := func(f func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		var done atomic.Int64
		for _, group := range []int{0, 1} {
			p := l.WaitPrimary(group)
			clients.Go(func() { runTransfers(ctx, p, &done) })
		}
		f()
		cancel()
		clients.Wait()
		if done.Load() == 0 {
			t.Error("no transfer has succeeded")
		}
		waitMetadataInSync(l.Cluster, c1)
		p := l.WaitPrimary(0)
		waitNumber(l.Cluster, p, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
		wantNumber(t, p, "SELECT cardinality(array_agg(n)) FROM events", 100)
		wantNumber(t, p, `SELECT count(*) FROM pg_class JOIN pg_attribute ON attrelid = oid
			WHERE relname = 'pg_dist_authinfo' AND relrowsecurity AND attname = 'authinfo' AND attstattarget = 0`, 1)
		waitQueryResult(l.Cluster, p, "unlisted", "SELECT colocationid FROM pg_dist_colocation", 77)
	}
	withTransfers(func() {
		b := l.WaitPrimary(2)
		open := l.beginUntilGate()
		l.must(os.Mkdir(b.DataDir()+"/unreadable", 0))
		t.Cleanup(func() { _ = exec.Command("chmod", "-R", "u+rwx", b.Dir).Run() })
		open()
		l.waitOutcome("could not copy the configuration files")
		l.wantVersion(l.old)
	})
	l.WaitPrimary(1).Exec("postgres", "CREATE TABLE own WITH (autovacuum_enabled = off) AS SELECT 1 AS n")
	withTransfers(func() {
		for _, statement := range []string{"SELECT count(*) FROM accounts", "INSERT INTO events VALUES (0), (1), (2)"} {
			conn, err := l.WaitPrimary(0).Connect(t.Context(), "app")
			l.must(err)
			defer conn.Close(t.Context())
			_, err = conn.Exec(t.Context(), "BEGIN; "+statement)
			l.must(err)
		}
		l.upgrade()
	})
	waitQueryResult(l.Cluster, l.WaitPrimary(1), "postgres",
		"SELECT sign(pg_stat_get_analyze_count('public.own'::regclass))::int", 1)
	wantNumber(t, l.WaitPrimary(0), `SELECT count(*) FROM run_command_on_shards('accounts',
		$$SELECT pg_stat_get_analyze_count('%s'::regclass)$$) WHERE result::int > 0`, 8)
	runCommand(l.Cluster, c1, "citus", "drain", "2", "--yes", "--watch", "--mode", "block_writes")
	waitNumber(l.Cluster, l.WaitPrimary(0), "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
}

// TestMajorUpgradeOnFullDisks aborts an upgrade and completes another one, on disks that are 70 % full.
func TestMajorUpgradeOnFullDisks(t *testing.T) {
	full.Only(t)
	l := newUpgradeLab(t, "--no-citus")
	space := l.makeDir("space")
	mount := func(dir string) {
		var owner syscall.Stat_t
		require.NoError(t, syscall.Stat(dir, &owner))
		if err := syscall.Mount("none", dir, "tmpfs", 0, fmt.Sprint("size=15m,uid=", owner.Uid)); err != nil {
			t.Skipf("needs the right to mount: %v", err)
		}
		t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	}
	mount(space)
	p := l.Bootstrap("n1")
	l.WaitHealthy()
	p.Exec("app", "CREATE TABLESPACE small LOCATION '"+space+"'",
		"CREATE TABLE large TABLESPACE small AS SELECT repeat('x', 1000) FROM generate_series(1, 9500)")
	for _, name := range []string{"n2", "n3"} {
		disk := l.makeDir("space-" + name)
		mount(disk)
		joinWith(l.Cluster, name, "--tablespace-map", space+"="+disk)
	}
	l.WaitHealthy()
	r := p.CLI(l.upgradeArgs()...)
	for _, n := range l.Nodes {
		wantRefusal(t, r, n.Name+": not enough free space")
	}

	w := l.Write(0)
	open := l.beginUntilGate("--one-copy")
	mustRun(t, p, "upgrade", "postgres", "--abort", "--yes")
	open()
	l.wantVersion(l.old)
	l.preventRelinking(others(l.Nodes, l.WaitPrimary(0))...)
	if plan := l.upgrade("--one-copy"); !strings.Contains(plan, "deletes its old data") {
		t.Errorf("--yes has hidden the warning:\n%s", plan)
	}
	w.WaitAck()
	w.Check()
	for _, n := range l.Nodes {
		wantNumber(t, n, "SELECT count(*) FROM large", 9500)
	}
}

// TestRedundancyReturnsFirst holds the first clone after an upgrade back, and observes what else uses the primary.
func TestRedundancyReturnsFirst(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	l := startOldGroup(t)
	p := l.WaitPrimary(0)
	runCommand(l.Cluster, p, "config", "set", "--yes", "backup=pgbackrest", "restore_test_every=off")
	waitBackups(l.Cluster, 1)
	l.preventRelinking(others(l.Nodes, p)...)
	runCommand(l.Cluster, p, "config", "set", "--yes", "replica_max_rate=32kB")
	runCommand(l.Cluster, p, "config", "set", "--yes", "strict=false")
	l.begin()
	l.waitUpgrade("has statistics", func(u fsm.MajorUpgrade) bool { return u.Phase == fsm.UpgradeFinished })
	const clones = "SELECT count(*) FROM pg_stat_progress_basebackup"
	waitQueryResult(l.Cluster, p, "postgres", clones, 1)
	first, second := others(l.Nodes, p)[0], others(l.Nodes, p)[1]
	showSecond := func() cluster.Result { return p.CLI("status", second.Name) }
	waitOutput(l.Cluster, first.Name+" is upgraded first", showSecond)
	if b := l.GroupState(0).Backups; b.Run != nil || b.Last != nil {
		t.Errorf("a backup has begun: %+v", b)
	}
	reader, err := p.ConnectVia(t.Context(), second.ToStandby(), "app")
	l.must(err)
	l.must(reader.Close(t.Context()))

	runCommand(l.Cluster, p, "config", "set", "--yes", "replica_max_rate=off")
	first.PowerOff()
	waitQueryResult(l.Cluster, second, "postgres", "SELECT pg_is_in_recovery()::int", 1)
	waitBackups(l.Cluster, 1)
}

// TestUninstallAndAdoptAgain follows the manual route of a major upgrade, without the upgrade itself.
func TestUninstallAndAdoptAgain(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	p := c.WaitPrimary(0)
	p.Exec("app", "CREATE TABLE kept AS SELECT 1 AS n")
	mustRun(t, p, "config", "set", "strict=false")
	for _, n := range append(others(nodes, p), p) {
		n.Interrupt()
	}
	mustRun(t, p, "uninstall", "--yes")
	again := cluster.New(t)
	n := again.Bootstrap("again", "--adopt", "--data-dir", p.DataDir())
	again.WaitPrimary(0)
	wantNumber(t, n, "SELECT n FROM kept", 1)
}
