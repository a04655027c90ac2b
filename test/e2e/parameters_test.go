package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestParameters checks that one command sets PostgreSQL parameters on all servers, without editing a file or
// restarting an agent.
func TestParameters(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	set := func(n *cluster.Node, args ...string) string {
		t.Helper()
		r := n.CLI(append([]string{"config", "set"}, args...)...)
		if r.Code != 0 {
			t.Fatalf("%v: %s%s", args, r.Out, r.Err)
		}
		return r.Out
	}
	out := set(nodes[2], "-p", "work_mem=11MB", "-p", "max_connections=150", "-p", "logging_collector=on",
		"-p", "log_destination=csvlog", "--add-hba", "host all app 10.9.0.0/16 scram-sha-256")
	if strings.Contains(out, "not yet applied") {
		t.Error(out)
	}
	for _, n := range nodes {
		got, err := cluster.Query[string](n, "postgres", "SELECT current_setting('work_mem')")
		if err != nil || got != "11MB" {
			t.Errorf("%s: %s %v", n.Name, got, err)
		}
		const countRules = "SELECT count(*)::int FROM pg_hba_file_rules WHERE address = '10.9.0.0' AND error IS NULL"
		if got, err := cluster.Query[int](n, "postgres", countRules); err != nil || got != 1 {
			t.Errorf("%s: %d matching access rules: %v", n.Name, got, err)
		}
	}
	checkClientsNeedTLS(t, c, set)
	r := nodes[0].CLI("config", "set", "-p", "work_mem=12 apples", "-p", "geqo=off")
	if r.Code == 0 || !strings.Contains(r.Err, "invalid value") {
		t.Errorf("%s%s", r.Out, r.Err)
	}
	require.NoError(t, checkListOutput(t, nodes[0], "max_connections 200 -> 150", true))
	if r := nodes[0].CLI("restart", "--pending", "--yes"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	p := c.WaitPrimary(0)
	for _, n := range nodes {
		waitSetting(c, n, "max_connections", "150")
		if logs, err := filepath.Glob(filepath.Join(n.Dir, "log", "*.csv")); err != nil || len(logs) == 0 {
			t.Errorf("%s has no log: %v", n.Name, err)
		}
	}
	s := others(nodes, p)[0]
	set(p, "-p", "work_mem=22MB", "--node", s.Name)
	waitSetting(c, s, "work_mem", "22MB")
	waitSetting(c, p, "work_mem", "11MB")

	// A node that was down applies the changes that it missed before it accepts connections.
	s.PowerOff()
	set(p, "-p", "geqo=off", "-p", "shared_buffers=33MB", "--force")
	s.Start()
	c.WaitHealthy()
	const showBoth = "SELECT current_setting('geqo') || ' ' || current_setting('shared_buffers')"
	if got, err := cluster.Query[string](s, "postgres", showBoth); err != nil || got != "off 33MB" {
		t.Errorf("%s started with %s %v", s.Name, got, err)
	}
	failOverAndWrite(c)
	for _, n := range nodes {
		waitSetting(c, n, "geqo", "off")
	}
	if r := nodes[0].CLI("config", "rollback"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	for _, n := range nodes {
		waitSetting(c, n, "geqo", "on")
	}
	for _, n := range nodes {
		r := n.CLI("psql", "postgres", "--", "-Atc", "SELECT pg_is_in_recovery()")
		if r.Code != 0 || strings.TrimSpace(r.Out) != "f" {
			t.Errorf("psql on %s: exit %d %s%s", n.Name, r.Code, r.Out, r.Err)
		}
	}
	r = nodes[0].CLI("psql", "--standby", "--", "-Atc", "SELECT pg_is_in_recovery(), current_database()")
	if strings.TrimSpace(r.Out) != "t|app" {
		t.Errorf("psql on a standby: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := nodes[0].CLI("reload"); r.Code != 0 || !strings.Contains(r.Out, "configuration reloaded on n1, n2, n3") {
		t.Errorf("reload: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	c.WaitHealthy()
	c.Eventually("the configuration history lists both changes", func() error {
		if r := nodes[1].CLI("config", "history"); strings.Count(r.Out, "geqo") != 2 {
			return fmt.Errorf("%s%s", r.Out, r.Err)
		}
		return nil
	})
}

// TestBadParameterIsReverted sets a value with which PostgreSQL cannot start. The first server that is restarted must
// revert the value, and no other server may be restarted. The value must not prevent any later start, even after all
// hosts lose power.
func TestBadParameterIsReverted(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	dir, err := os.MkdirTemp("/tmp", "broken")
	if err == nil {
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		//nolint:gosec // PostgreSQL has to read the file.
		err = errors.Join(os.Chmod(dir, 0o755), os.WriteFile(dir+"/broken.so", []byte("no library"), 0o644))
	}
	require.NoError(t, err)
	r := nodes[0].CLI("config", "set", "-p", "shared_preload_libraries="+dir+"/broken.so", "-p", "work_mem=9MB")
	if r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	p := c.WaitPrimary(0)
	startTimes := func() (out []int) {
		for _, n := range nodes {
			started, _ := cluster.Query[int](n, "postgres",
				"SELECT extract(epoch FROM pg_postmaster_start_time())::int")
			out = append(out, started)
		}
		return out
	}
	before := startTimes()
	r = p.CLI("restart", "--pending", "--yes")
	require.NotZero(t, r.Code, "restart: %s", r.Out)
	require.Contains(t, r.Err, "is running again, but PostgreSQL failed to start with shared_preload_libraries",
		"restart: %s", r.Out)
	require.Contains(t, r.Err, "of revision 1", "restart: %s", r.Out)
	restarted := 0
	for i, at := range startTimes() {
		if at != before[i] {
			restarted++
		}
	}
	if restarted != 1 {
		t.Errorf("%d servers were restarted", restarted)
	}
	r = nodes[0].CLI("restart", "--pending", "--yes")
	if r.Code == 0 || !strings.Contains(r.Err, "nothing was restarted") {
		t.Errorf("another restart: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	require.NoError(t, checkListOutput(t, nodes[0], "failed to start with shared_preload_libraries", true))
	reports := 0
	for _, n := range nodes {
		reports += strings.Count(n.CLI("explain", n.Name).Out, "failed to start with shared_preload_libraries")
	}
	if reports != 1 {
		t.Errorf("explain reports the failure %d times, want 1", reports)
	}
	for _, n := range nodes {
		n.PowerOff()
	}
	for _, n := range nodes {
		n.Start()
	}
	c.WaitHealthy()
	for _, n := range nodes {
		waitSetting(c, n, "work_mem", "9MB")
	}
	for _, args := range [][]string{{"config", "rollback"}, {"restart", "--all", "--yes"}} {
		if r := nodes[0].CLI(args...); r.Code != 0 {
			t.Errorf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
		}
	}
}

// TestParameterTrial tries a value that needs a restart on one standby. During the trial, a failover must prefer the
// other standby. The value must be reverted when the trial is ended or expires.
func TestParameterTrial(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	p := c.WaitPrimary(0)
	s, other := others(nodes, p)[0], others(nodes, p)[1]
	run := func(args ...string) {
		t.Helper()
		if r := p.CLI(args...); r.Code != 0 {
			t.Fatalf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
		}
	}
	r := p.CLI("config", "try", "-p", "work_mem=9MB", "--node", p.Name)
	if r.Code == 0 || !strings.Contains(r.Err, "only on a standby") {
		t.Errorf("a trial on the primary: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	run("config", "try", "-p", "max_files_per_process=900", "--node", s.Name, "--yes")
	waitSetting(c, s, "max_files_per_process", "900")
	waitSetting(c, other, "max_files_per_process", "1000")
	require.NoError(t, checkListOutput(t, p, "testing new values of max_files_per_process for another", true))
	p.PowerOff()
	if next := c.WaitPrimary(0, p); next != other {
		t.Errorf("%s was promoted although it is testing a parameter", next.Name)
	}
	p.Start()
	c.WaitHealthy()
	run("config", "try", "--end", "--node", s.Name)
	waitSetting(c, s, "max_files_per_process", "1000")
	c.WaitHealthy()

	run("config", "try", "-p", "max_files_per_process=900", "--node", s.Name, "--for", "10s", "--yes")
	waitSetting(c, s, "max_files_per_process", "1000")
	c.WaitHealthy()
}

// TestParameterImport checks that parameters move from the nodes' configuration files to the cluster state without any
// change in PostgreSQL.
func TestParameterImport(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	setParameters(c, nodes, func(p map[string]string) { p["work_mem"], p["max_files_per_process"] = "9MB", "900" })
	mustRun(t, nodes[0], "restart", "--group", "0", "--yes")
	const imported = "n1, n2, n3:\n    postgresql.parameters.max_files_per_process\n    postgresql.parameters.work_mem"
	if r := nodes[0].CLI("config", "import"); r.Code != 0 || !strings.Contains(r.Out, imported) {
		t.Errorf("import: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	setParameters(c, nodes, func(p map[string]string) { clear(p) })
	// This command returns after all nodes have reloaded their files.
	mustRun(t, nodes[0], "config", "set", "-p", "geqo=off")
	for _, n := range nodes {
		const showAll = `SELECT concat_ws(' ', current_setting('work_mem'), current_setting('max_files_per_process'),
			current_setting('geqo'))`
		if got, err := cluster.Query[string](n, "postgres", showAll); err != nil || got != "9MB 900 off" {
			t.Errorf("%s has %s %v", n.Name, got, err)
		}
	}
	require.NoError(t, checkListOutput(t, nodes[0], "restart pending", false))
}

// checkClientsNeedTLS checks that a new cluster rejects application roles without TLS until an access rule allows them.
func checkClientsNeedTLS(t *testing.T, c *cluster.Cluster, set func(*cluster.Node, ...string) string) {
	t.Helper()
	p := c.WaitPrimary(0)
	p.Exec("app", "CREATE ROLE plain LOGIN PASSWORD 'plain'")
	connect := func(sslMode string) error {
		conn, err := pgx.Connect(t.Context(), fmt.Sprintf("postgres://plain:plain@%s/app?sslmode=%s", p.PG(), sslMode))
		if err == nil {
			err = conn.Close(t.Context())
		}
		return err
	}
	if err := connect("require"); err != nil {
		t.Errorf("with TLS: %v", err)
	}
	if err := connect("disable"); err == nil || !strings.Contains(err.Error(), "no encryption") {
		t.Errorf("without TLS: %v", err)
	}
	set(p, "--add-hba", "hostnossl app plain 127.0.0.0/8 scram-sha-256")
	c.Eventually("the access rule admits the client", func() error { return connect("disable") })
}

// TestRaisedLimits raises max_connections, which must take effect on a standby before it does on the primary. The
// servers restart one at a time, and the primary's postmaster is killed after each step.
func TestRaisedLimits(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	mustRun(t, nodes[0], "config", "set", "-p", "max_connections=260")
	for _, n := range nodes {
		if p := c.WaitPrimary(0); n != p {
			mustRun(t, nodes[0], "restart", "--node", n.Name, "--yes")
		}
		before := c.GroupState(0).Epoch
		c.WaitPrimary(0).Kill9(cluster.Postmaster)
		waitEpoch(c, before)
		w.WaitAck()
		c.WaitHealthy()
	}
	for _, n := range nodes {
		waitSetting(c, n, "max_connections", "260")
	}
	w.Check()
}

// TestLoweredLimits lowers max_connections, which a standby can apply only after the primary has. The primary loses
// power at each step of its restart.
func TestLoweredLimits(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	installPromotionHold(c)
	nodes := addThreeNodes(c)
	w := c.Write(0)
	var epoch fsm.Epoch // of the primary before its restart
	for i, lost := range []struct {
		when string
		// freezesStandbys keeps the standbys from reconnecting, so that the step lasts until the test has seen it.
		freezesStandbys bool
		now             func(p *cluster.Node, postmaster int) bool
	}{
		{"PostgreSQL has stopped", false, func(p *cluster.Node, postmaster int) bool {
			return p.PID(cluster.Postmaster) != postmaster
		}},
		{"a new postmaster is running", false, func(p *cluster.Node, postmaster int) bool {
			now := p.PID(cluster.Postmaster)
			return now != 0 && now != postmaster
		}},
		{"no commit is acknowledged yet", true, func(*cluster.Node, int) bool {
			return c.GroupState(0).Epoch != epoch
		}},
	} {
		c.Run("lost when "+lost.when, func(t *testing.T) {
			p := c.WaitPrimary(0)
			want := strconv.Itoa(150 - 10*i)
			mustRun(t, p, "config", "set", "-p", "max_connections="+want)
			other, postmaster := others(nodes, p)[0], p.PID(cluster.Postmaster)
			var frozen []*cluster.Node
			release := func() {}
			if lost.freezesStandbys {
				mustRun(t, p, "config", "set", "degrade_after=30s")
				frozen = others(nodes, p)
			} else {
				release = holdPhase(c, 0, fsm.Promote)
			}
			epoch = c.GroupState(0).Epoch
			for _, n := range frozen {
				n.Freeze(cluster.Postmaster)
			}
			done := make(chan struct{})
			go func() {
				defer close(done)
				// The command may fail when the node loses power.
				other.CLI("restart", "--node", p.Name, "--yes")
			}()
			c.Catch(lost.when, func() bool { return lost.now(p, postmaster) })
			p.PowerOff()
			release()
			for _, n := range frozen {
				n.Thaw(cluster.Postmaster)
			}
			<-done
			w.WaitAck()
			p.Start()
			c.WaitHealthy()
			mustRun(t, p, "restart", "--pending", "--yes")
			for _, n := range nodes {
				waitSetting(c, n, "max_connections", want)
			}
		})
	}
	w.Check()
}

// TestPrimaryRestartsAfterAStandby checks that the primary is never the first server to start with a new value, even if
// all servers are asked to restart simultaneously, or if a lower limit makes the primary restart before the standbys.
func TestPrimaryRestartsAfterAStandby(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	p := c.WaitPrimary(0)
	mustRun(t, p, "config", "set", "-p", "max_files_per_process=900")
	if r := p.CLI("restart", "--node", p.Name, "--yes"); r.Code == 0 ||
		!strings.Contains(r.Err, "no standby has started with the new value of max_files_per_process") {
		t.Errorf("the primary alone: %+v", r)
	}
	results := make([]cluster.Result, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { results[i] = n.CLI("restart", "--node", n.Name, "--yes") })
	}
	all.Wait()
	c.WaitHealthy()
	var first *cluster.Node
	var earliest time.Time
	for i, n := range nodes {
		at, err := cluster.Query[time.Time](n, "postgres", "SELECT pg_postmaster_start_time()")
		t.Logf("%s started at %s (%v): %+v", n.Name, at, err, results[i])
		if results[i].Code == 0 && (first == nil || at.Before(earliest)) {
			first, earliest = n, at
		}
	}
	// The standbys refuse while the primary's restart is being checked, and that check then refuses too. All three
	// requests may therefore fail, but for no other reason.
	for i, r := range results {
		isExcluded := strings.Contains(r.Err, "a restart is in progress") ||
			strings.Contains(r.Err, "no standby has started with the new value")
		if first == nil && !isExcluded {
			t.Errorf("every restart failed, that of %s with: %s", nodes[i].Name, r.Err)
		}
	}
	if first == p {
		t.Error("the primary restarted first")
	}
	mustRun(t, p, "config", "set", "-p", "max_files_per_process=800", "-p", "max_connections=150")
	mustRun(t, p, "restart", "--pending", "--yes")
	for _, n := range nodes {
		waitSetting(c, n, "max_files_per_process", "800")
		waitSetting(c, n, "max_connections", "150")
	}
}

// TestLoggingCollector runs PostgreSQL with logging_collector. The agent must still detect why a standby receives no
// WAL, and neither a rewind nor a clone may replace the log files.
func TestLoggingCollector(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	mustRun(t, nodes[0], "config", "set", "-p", "logging_collector=on", "-p", "log_destination=csvlog",
		"-p", "wal_keep_size=0", "-p", "max_slot_wal_keep_size=1MB")
	mustRun(t, nodes[0], "restart", "--pending", "--yes")
	c.WaitHealthy()
	firstLogInode := func(n *cluster.Node) uint64 {
		logs, err := filepath.Glob(filepath.Join(n.Dir, "log", "*.csv"))
		if err != nil || len(logs) == 0 {
			t.Fatalf("%s has no log: %v", n.Name, err)
		}
		return inode(t, logs[0])
	}

	c.Run("rewound", func(t *testing.T) {
		old := c.WaitPrimary(0)
		log, data := firstLogInode(old), inode(t, old.DataDir())
		s := old.WriteLocally()
		s.WaitWrites(1)
		old.FreezeSenders()
		s.WaitWrites(20)
		old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		old.Start()
		c.WaitHealthy()
		if inode(t, old.DataDir()) != data || firstLogInode(old) != log {
			t.Error("the former primary was cloned, or its log file was replaced")
		}
	})

	c.Run("the WAL that a standby needs is removed", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(nodes, p)[0]
		log, data := firstLogInode(s), inode(t, s.DataDir())
		s.PowerOff()
		for range 4 {
			p.Exec("postgres", "SELECT pg_logical_emit_message(true, 'x', 'y')", "SELECT pg_switch_wal()", "CHECKPOINT")
		}
		s.Start()
		c.WaitHealthy()
		if inode(t, s.DataDir()) == data || firstLogInode(s) != log {
			t.Error("the standby was not cloned, or its log file was replaced")
		}
	})

	floodLog := func(p *cluster.Node) {
		const sql = "DO $$ BEGIN FOR i IN 1..200 LOOP RAISE LOG '%', repeat('x', 1000); END LOOP; END $$"
		_, _ = cluster.Query[string](p, "postgres", sql)
	}
	c.Run("the disk of the log is full", func(t *testing.T) {
		p, before := c.WaitPrimary(0), c.GroupState(0).Epoch
		dir := filepath.Join(p.Dir, "log")
		if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=16k,mode=777"); err != nil {
			t.Skipf("cannot mount a tmpfs: %v", err)
		}
		defer func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) }()
		p.Exec("postgres", "SELECT pg_rotate_logfile()")
		floodLog(p)
		w.WaitAck()
		if now := c.GroupState(0).Epoch; now != before {
			t.Errorf("epoch %s became %s", before, now)
		}
		mustRun(t, p, "restart", "--node", p.Name, "--yes")
		w.WaitAck()
	})

	c.Run("the disk of the log hangs", func(t *testing.T) {
		p := c.WaitPrimary(0)
		before := c.GroupState(0).Epoch
		p.FreezeLogger()
		floodLog(p)
		w.WaitAck()
		changes := 0
		for _, g := range c.GroupState(0).Grants {
			if before.Less(g.Epoch) {
				changes++
			}
		}
		if changes > 1 {
			t.Errorf("the primary changed %d times", changes)
		}
		p.PowerOff()
		p.Start()
		c.WaitHealthy()
	})
	w.Check()
}
