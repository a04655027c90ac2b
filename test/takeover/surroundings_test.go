package takeover

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// slowExit makes Patroni's process outlive its port by six seconds, as it does on a busy host.
const slowExit = `import atexit, os, sys, time
atexit.register(lambda: sys.argv[0].endswith("/patroni") and (os.closerange(3, 1024), time.sleep(6)))
`

const stanzaConfig = `[global]
repo1-path=%s
lock-path=%[1]s
spool-path=%[1]s/spool
log-level-file=off
start-fast=y
compress-type=lz4
archive-push-queue-max=4GB
[main]
pg1-path=%s
pg1-port=%s
pg1-socket-path=%[1]s/../db1/patroni
`

// TestStanzaAndFastHealthChecks takes over a cluster that has pgBackRest's backups, and HAProxy with Pigsty's checks.
func TestStanzaAndFastHealthChecks(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{
		checks: "inter 2s fastinter 1s downinter 2s rise 3 fall 3",
		dynamic: synchronous + `postgresql: {parameters: {archive_mode: "on",
			archive_command: "pgbackrest --stanza=main archive-push %p"}}`,
		local: func(l *lab, _ *cluster.Node) string {
			l.must(os.WriteFile(l.Dir+"/sitecustomize.py", []byte(slowExit), 0o644))
			first := l.members[0]
			repository := l.makeDir(l.Dir + "/repository")
			config := fmt.Sprintf(stanzaConfig, repository, first.DataDir(), first.PG()[len(first.IP)+1:])
			l.must(os.WriteFile(pgBackRestDir+"/main.conf", []byte(config), 0o644))
			return "postgresql: {pg_hba: [local all all peer, host all all all md5, host replication all all md5]}"
		},
	})
	first := l.members[0]
	l.runAsPostgres("pgbackrest", "--stanza=main", "stanza-create")
	l.query(first, "CREATE TABLE era AS SELECT 'Patroni'")
	l.runAsPostgres("pgbackrest", "--stanza=main", "backup")
	l.query(first, "SELECT pg_sleep_until(date_trunc('second', now()) + '2s')") // A backup's end has whole seconds.
	beforeTakeover := l.query(first, "SELECT now()")
	l.query(first, "DROP TABLE era")
	if out := l.run(first, hostArgs(first, "check")[2:]...); !strings.Contains(out, "the stanza main") {
		t.Errorf("check does not mention the backups:\n%s", out)
	}
	l.prepare()
	l.expectUnnoticed("begin", func() { l.takeover("begin") })

	var command []string
	l.Eventually("status reports the backups", func() error {
		r := first.CLI("status")
		command = strings.Fields(regexp.MustCompile(`config set backup=.* backup_window=`).FindString(r.Out) + "7d")
		if len(command) == 1 {
			return errors.New(r.Out)
		}
		return nil
	})
	if r := first.CLI("config", "set", "backup=pgbackrest", "--dry-run"); r.Code != 0 ||
		!strings.Contains(r.Err, "Stanza main receives no more WAL") {
		t.Errorf("a dry run with a new stanza: %+v", r)
	}
	l.expectRefusal(first, "use --yes", command...)
	l.run(first, append(command, "--yes")...)
	l.WaitState("the first backup has ended", func(st view.Status) error {
		if st.State.Groups[0].Backups.Last == nil {
			return os.ErrNotExist
		}
		return nil
	})
	if g := l.GroupState(0); len(g.UsableBackups()) != 2 {
		t.Fatalf("the old and the new backup are not both usable: %+v, last: %+v", g.Backups, g.Backups.Last)
	}
	l.awaitHealthy()
	l.expectNoLoss()
	l.run(first, "restore", "--to", beforeTakeover, "--yes")
	for _, n := range l.members {
		l.awaitValue(n, "Patroni", "TABLE era")
	}
	l.awaitHealthy()
}

// describeConfiguration returns the settings with their sources, the access rules, the roles that can log in, and the
// owners of the extensions, for every member.
func (l *lab) describeConfiguration() map[string]string {
	const sql = `SELECT json_object_agg(key, value) FROM (
		SELECT name, concat_ws(' ', setting, source, sourcefile) FROM pg_settings
		UNION ALL SELECT 'pg_hba.conf', string_agg(concat(type, database, user_name, address, auth_method, options), ' '
			ORDER BY line_number) FROM pg_hba_file_rules
		UNION ALL SELECT 'pg_ident.conf', regexp_replace(pg_read_file(current_setting('ident_file')), '#.*?\n', '', 'g')
		UNION ALL SELECT 'role ' || rolname, a::text FROM pg_authid a WHERE rolcanlogin OR rolsuper OR rolreplication
		UNION ALL SELECT 'extension ' || extname, extowner::regrole::text FROM pg_extension
		UNION ALL SELECT 'slot ' || slot_name, slot_type FROM pg_replication_slots WHERE NOT pg_is_in_recovery()
		UNION ALL SELECT 'password of ' || rolename, authinfo FROM pg_dist_authinfo) facts (key, value)`
	all := map[string]string{}
	for _, n := range l.members {
		var facts map[string]string
		l.must(json.Unmarshal([]byte(l.query(n, sql)), &facts))
		for key, value := range facts {
			all[n.Name+" "+key] = value
		}
	}
	return all
}

// describeTakeover returns the settings and parameters that the cluster has received from Patroni.
func (l *lab) describeTakeover() map[string]any {
	s := l.State()
	all := map[string]any{"settings": s.Cluster.Settings}
	for scope, p := range s.Cluster.Parameters.Scopes {
		p.Revision = 0
		all[strings.Replace(string(scope), string(scope.Node()), s.Name(scope.Node()), 1)] = p
	}
	for id, g := range s.Groups {
		all[fmt.Sprint("settings of group ", id)] = fsm.GroupSettings(&g).Values()
	}
	return all
}

// removeMatriarch does what the runbook says after an undo. The tests keep Patroni's directory in the state directory.
func (l *lab) removeMatriarch() {
	for _, n := range l.members {
		files, _ := filepath.Glob(n.Dir + "/*")
		for _, file := range append(files, n.Config()) {
			if file != patroniDir(n) {
				l.must(os.RemoveAll(file))
			}
		}
	}
	l.Token = ""
}

func startCitusLab(t *testing.T, dynamic string) *lab {
	return startLab(t, labOptions{
		groups: []int{0, 0, 1, 1}, dynamic: dynamic,
		local: func(l *lab, n *cluster.Node) string {
			return issueCertificate(l, n) + "citus: {database: postgres, group: {group}}"
		},
	})
}

// addWorkerGroup joins group 2, which must work like group 1 without any repair.
func (l *lab) addWorkerGroup() {
	first, n := l.members[0], l.NewNode("db5", 2)
	token := first.NewToken()
	if r := n.JoinOnly(token, first.Peer()); r.Code == 0 || !strings.Contains(r.Err, "--cert-file") {
		l.T.Fatalf("a join without a certificate: %+v", r)
	}
	dir := l.makeDir(patroniDir(n))
	issueCertificate(l, n)
	r := n.JoinOnly(token, first.Peer(), "--cert-file", dir+"/server.crt", "--key-file", dir+"/server.key",
		"--ca-file", patroniDir(first)+"/ca.crt")
	if r.Code != 0 {
		l.T.Fatalf("a join with a certificate: %+v", r)
	}
	l.startNode(n)
	l.awaitValue(first, "t", "SELECT metadatasynced FROM pg_dist_node WHERE groupid = 2")
	if strings.Contains(l.query(first, "SELECT citus_version()"), "stand-in") { // It does not propagate roles.
		n.Exec("postgres", "DO $$ BEGIN CREATE ROLE postgres; EXCEPTION WHEN duplicate_object THEN END $$",
			"ALTER ROLE postgres SUPERUSER LOGIN PASSWORD 'super-secret'")
	}
	l.awaitValue(n, "postgres", "SELECT rolename FROM pg_dist_authinfo WHERE rolename NOT LIKE 'matriarch%'")
	if got := l.query(n, "SELECT current_setting('work_mem') || current_setting('max_connections')"); got != "7MB100" {
		l.T.Errorf("work_mem and max_connections of the new worker: %s", got)
	}
}

// TestRehearsal compares the servers before a takeover and after its undo, and the results of two takeovers.
func TestRehearsal(t *testing.T) {
	full.Only(t)
	l := startCitusLab(t, synchronous+strings.Replace(archiving, "parameters: {", "parameters: {work_mem: 7MB, ", 1))
	coordinator, worker := l.members[0], l.members[2]
	for _, n := range l.members { // Matriarch removes this line from postgresql.auto.conf.
		conninfo := "sslmode=verify-full sslrootcert=" + patroniDir(coordinator) + "/ca.crt"
		l.query(n, "ALTER SYSTEM SET citus.node_conninfo = $1", conninfo)
		l.query(n, "SELECT pg_reload_conf()")
		l.awaitValue(n, conninfo, "SHOW citus.node_conninfo")
	}
	before := l.describeConfiguration()
	l.prepare()
	l.begin()
	first := l.describeTakeover()
	for range 3 { // Each new leader has a higher Raft term, which the second cluster does not reach.
		l.run(coordinator, "transfer-leader", "--yes")
	}
	// A leader stores its term only with a change of the metadata, and these leaders may have found nothing to change.
	l.query(worker, "UPDATE matriarch.conductor SET term = greatest(term, 4) RETURNING term")
	l.takeover("finish")
	l.awaitHealthy()
	l.undo(true)
	l.patronictl(coordinator, "restart", scope, "--force")
	l.awaitPatroni(true)
	if diff := cmp.Diff(before, l.describeConfiguration()); diff != "" {
		t.Errorf("the undo has not restored the configuration:\n%s", diff)
	}

	l.removeMatriarch()
	l.prepare()
	l.begin()
	if diff := cmp.Diff(first, l.describeTakeover()); diff != "" {
		t.Errorf("the second takeover has another result:\n%s", diff)
	}
	l.addWorkerGroup()
	worker.PowerOff()
	l.awaitValue(coordinator, l.members[3].IP,
		"SELECT nodename FROM pg_dist_node WHERE groupid = 1 AND noderole = 'primary'")
	l.expectNoLoss()
}

var derivedFromMaxConnections = regexp.MustCompile(
	`shared_memory_size|shared_pool_size|io_max_concurrency|num_os_semaphores`)

// TestUndoKeepsChanges changes an asynchronous Citus cluster under Matriarch, and gives it back.
func TestUndoKeepsChanges(t *testing.T) {
	full.Only(t)
	l := startCitusLab(t, asynchronous+"slots: {old_consumer: {type: physical}}")
	coordinator := l.members[0]
	for _, n := range []*cluster.Node{coordinator, l.members[2]} {
		if l.query(n, "SELECT to_regrole('app') IS NULL") == "t" { // The stand-in does not propagate roles.
			l.query(n, "CREATE ROLE app LOGIN PASSWORD 'app-secret' IN ROLE pg_read_all_data")
		}
	}
	if out := l.run(coordinator, hostArgs(coordinator, "check")[2:]...); !strings.Contains(out, "authinfo: app.") {
		t.Errorf("check does not name the role without a stored password:\n%s", out)
	}
	want := l.describeConfiguration()
	l.prepare()
	l.begin()
	for _, command := range [][]string{
		{"config", "set", "-p", "work_mem=9MB", "-p", "max_connections=120", "--add-hba", "host all bob all reject"},
		{"config", "set", "--group", "1", "mode=quorum"},
		{"config", "set", "databases=postgres,web"},
		{"slots", "drop", "old_consumer", "--group", "0"},
		{"slots", "add", "new_consumer", "--group", "0"},
	} {
		l.run(coordinator, append(command, "--yes")...)
	}
	l.Eventually("the new database is in sync", func() error {
		if r := coordinator.CLI("citus", "status", "--check"); r.Code != 0 {
			return errors.New(r.Out + r.Err)
		}
		return nil
	})
	if r := coordinator.CLIWithInput("app-secret\n", "citus", "set-password", "app"); r.Code != 0 {
		t.Fatalf("set-password: %+v", r)
	}
	const replicationRule = "host replication replicator 127.0.0.0/8 md5"
	l.run(coordinator, "config", "set", "--drop-hba", replicationRule, "--yes")
	l.expectRefusal(coordinator, "Patroni's replication role", "takeover", "undo", "--yes")
	l.run(coordinator, "config", "set", "--add-hba", replicationRule, "--yes")
	l.awaitHealthy()
	l.undo(false)
	l.patronictl(coordinator, "restart", scope, "--force")
	l.awaitPatroni(false)
	l.awaitValue(l.members[2], "db4", "SHOW synchronous_standby_names")

	got := l.describeConfiguration()
	var changed []string
	for key := range maps.Keys(got) {
		if got[key] != want[key] && !derivedFromMaxConnections.MatchString(key) {
			changed = append(changed, key)
		}
		delete(want, key)
	}
	expected := []string{"db1 slot new_consumer", "db1 slot old_consumer", "db3 synchronous_standby_names"}
	for _, n := range l.members {
		expected = append(expected, n.Name+" password of app", n.Name+" pg_hba.conf", n.Name+" work_mem",
			n.Name+" max_connections", n.Name+" max_prepared_transactions") // Patroni derives one from the other.
	}
	changed = slices.AppendSeq(changed, maps.Keys(want))
	if diff := cmp.Diff(slices.Sorted(slices.Values(expected)), slices.Sorted(slices.Values(changed))); diff != "" {
		t.Errorf("other things than the operator's changes differ:\n%s", diff)
	}
	for _, sql := range []string{"CREATE TABLE t (id int)", "SELECT create_distributed_table('t', 'id')", "TABLE t"} {
		_, err := queryIn(coordinator, "web", sql)
		l.must(err)
	}
	l.expectNoLoss()
}

// TestStoreReaderStopsBegin runs alone, because every node on this machine would see its confd.
func TestStoreReaderStopsBegin(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{groups: []int{0}, isAlone: true})
	first := l.members[0]
	start := func(name string) (stop func()) {
		l.must(os.Symlink("/bin/sleep", filepath.Join(l.Dir, name)))
		cmd := exec.Command(filepath.Join(l.Dir, name), "1h")
		exited := l.spawn(os.DevNull, cmd)
		stop = func() { _ = cmd.Process.Kill(); <-exited }
		t.Cleanup(stop)
		return stop
	}
	stopConfd := start("confd")
	start("vip-manager")
	const advice = "systemctl disable --now confd"
	if out := l.run(first, hostArgs(first, "check")...); !strings.Contains(out, advice) {
		t.Errorf("check does not give the command:\n%s", out)
	}
	l.prepare()
	l.JoinArbiter("vote")
	begin := []string{"takeover", "begin", "--yes", "--no-majority"}
	l.expectRefusal(first, "vote", begin...)
	l.expectRefusal(first, "vip-manager runs on", begin...)
	begin = append(begin, "--allow-running", "vip-manager")
	l.expectRefusal(first, advice, begin...)
	stopConfd()
	l.run(first, begin...)
	l.expectNoLoss()
}

// TestUndoClosesProxy checks that a client of the proxy cannot reach a standby after Patroni's next switchover.
func TestUndoClosesProxy(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	first := l.members[0]
	l.prepare()
	l.begin()
	cfg, err := config.Load(first.Config())
	l.must(err)
	cfg.Proxy.Primary.Listen = first.ToCoordinator()
	l.must(cfg.Save(first.Config()))
	l.run(first, "reload", first.Name)
	dsn := "postgres://postgres:super-secret@" + first.ToCoordinator() + "/postgres"
	var session *pgx.Conn
	l.Eventually("the proxy serves", func() (err error) { session, err = pgx.Connect(t.Context(), dsn); return err })
	if r := first.CLI("takeover", "undo", "--yes"); r.Code != 0 || !strings.Contains(r.Err, "proxy cannot follow") {
		t.Fatalf("the undo does not warn of the proxy: %+v", r)
	}
	l.awaitPatroni(true)
	_, err = pgx.Connect(t.Context(), dsn)
	require.ErrorIs(t, err, syscall.ECONNREFUSED, "the proxy keeps its session, or does not refuse a new one")
	require.Error(t, session.Ping(t.Context()))
	l.expectNoLoss()
}
