package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

// TestParameters: a DBA sets PostgreSQL's parameters for all servers by one command, without a file and without a restart of any agent.
func TestParameters(t *testing.T) {
	c, nodes := startThreeNodes(t)
	set := func(n *cluster.Node, args ...string) string {
		t.Helper()
		r := n.CLI(append([]string{"config", "set"}, args...)...)
		if r.Code != 0 {
			t.Fatalf("%v: %s%s", args, r.Out, r.Err)
		}
		return r.Out
	}
	if out := set(nodes[2], "-p", "work_mem=11MB", "-p", "max_connections=150", "-p", "logging_collector=on", "-p", "log_destination=csvlog", "--add-hba", "host all app 10.9.0.0/16 scram-sha-256"); strings.Contains(out, "not yet applied") {
		t.Error(out)
	}
	for _, n := range nodes {
		if got, err := cluster.Query[string](n, "postgres", "SELECT current_setting('work_mem')"); err != nil || got != "11MB" {
			t.Errorf("%s: %s %v", n.Name, got, err)
		}
		if got, err := cluster.Query[int](n, "postgres", "SELECT count(*)::int FROM pg_hba_file_rules WHERE address = '10.9.0.0' AND error IS NULL"); err != nil || got != 1 {
			t.Errorf("%s: %d lines %v", n.Name, got, err)
		}
	}
	clientsNeedTLS(t, c, set)
	if r := nodes[0].CLI("config", "set", "-p", "work_mem=12 apples", "-p", "geqo=off"); r.Code == 0 || !strings.Contains(r.Err, "invalid value") {
		t.Errorf("%s%s", r.Out, r.Err)
	}
	if err := checkListOutput(t, nodes[0], "max_connections 200 -> 150", true); err != nil {
		t.Error(err)
	}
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

	// One that was away reads what was set meanwhile, before anybody can enter there.
	s.PowerOff()
	set(p, "-p", "geqo=off", "-p", "shared_buffers=33MB", "--force")
	s.Start()
	c.WaitHealthy()
	if got, err := cluster.Query[string](s, "postgres", "SELECT current_setting('geqo') || ' ' || current_setting('shared_buffers')"); err != nil || got != "off 33MB" {
		t.Errorf("%s started with %s %v", s.Name, got, err)
	}
	fails(c)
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
		if r := n.CLI("psql", "postgres", "--", "-Atc", "SELECT pg_is_in_recovery()"); r.Code != 0 || strings.TrimSpace(r.Out) != "f" {
			t.Errorf("psql on %s: exit %d %s%s", n.Name, r.Code, r.Out, r.Err)
		}
	}
	if r := nodes[0].CLI("psql", "--standby", "--", "-Atc", "SELECT pg_is_in_recovery(), current_database()"); strings.TrimSpace(r.Out) != "t|app" {
		t.Errorf("psql on a standby: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := nodes[0].CLI("reload"); r.Code != 0 || !strings.Contains(r.Out, "configuration reloaded on n1, n2, n3") {
		t.Errorf("reload: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	c.WaitHealthy()
	c.Eventually("the history tells", func() error {
		if r := nodes[1].CLI("config", "history"); strings.Count(r.Out, "geqo") != 2 {
			return fmt.Errorf("%s%s", r.Out, r.Err)
		}
		return nil
	})
}

// TestParameterStopsNoServer: a value with which PostgreSQL does not start goes back on the first server that is restarted for it, and reaches no other. It is in nobody's
// way afterwards, not even when all hosts lose power.
func TestParameterStopsNoServer(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	dir, err := os.MkdirTemp("/tmp", "broken")
	if err == nil {
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		err = errors.Join(os.Chmod(dir, 0o755), os.WriteFile(dir+"/broken.so", []byte("no library"), 0o644)) //nolint:gosec // PostgreSQL is to read it
	}
	if err != nil {
		t.Fatal(err)
	}
	if r := nodes[0].CLI("config", "set", "-p", "shared_preload_libraries="+dir+"/broken.so", "-p", "work_mem=9MB"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	p := c.WaitPrimary(0)
	running := func() (out []int) {
		for _, n := range nodes {
			pid, _ := cluster.Query[int](n, "postgres", "SELECT extract(epoch FROM pg_postmaster_start_time())::int")
			out = append(out, pid)
		}
		return out
	}
	before := running()
	r := p.CLI("restart", "--pending", "--yes")
	if r.Code == 0 || !strings.Contains(r.Err, "is running again, but PostgreSQL failed to start with shared_preload_libraries") || !strings.Contains(r.Err, "of revision 1") {
		t.Errorf("restart: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	restarted := 0
	for i, at := range running() {
		if at != before[i] {
			restarted++
		}
	}
	if restarted != 1 {
		t.Errorf("%d servers were restarted", restarted)
	}
	if r := nodes[0].CLI("restart", "--pending", "--yes"); r.Code == 0 || !strings.Contains(r.Err, "nothing was restarted") {
		t.Errorf("another restart: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if err := checkListOutput(t, nodes[0], "failed to start with shared_preload_libraries", true); err != nil {
		t.Error(err)
	}
	told := 0
	for _, n := range nodes {
		told += strings.Count(n.CLI("explain", n.Name).Out, "failed to start with shared_preload_libraries")
	}
	if told != 1 {
		t.Errorf("explain tells it of %d nodes", told)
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

// TestTrial: a standby tries a value that needs a restart, takes over after the others meanwhile, and is rid of it when the time is over.
func TestTrial(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	p := c.WaitPrimary(0)
	s, other := others(nodes, p)[0], others(nodes, p)[1]
	run := func(args ...string) {
		t.Helper()
		if r := p.CLI(args...); r.Code != 0 {
			t.Fatalf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
		}
	}
	if r := p.CLI("config", "try", "-p", "work_mem=9MB", "--node", p.Name); r.Code == 0 || !strings.Contains(r.Err, "only on a standby") {
		t.Errorf("a trial on the primary: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	run("config", "try", "-p", "max_files_per_process=900", "--node", s.Name, "--yes")
	waitSetting(c, s, "max_files_per_process", "900")
	waitSetting(c, other, "max_files_per_process", "1000")
	if err := checkListOutput(t, p, "testing new values of max_files_per_process for another", true); err != nil {
		t.Error(err)
	}
	p.PowerOff()
	if next := c.WaitPrimary(0, p); next != other {
		t.Errorf("%s took over, which has a setting on trial", next.Name)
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

// TestImport: parameters move from the nodes' files to the cluster, and PostgreSQL does not notice.
func TestImport(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	setParameters(c, nodes, func(p map[string]string) { p["work_mem"], p["max_files_per_process"] = "9MB", "900" })
	mustRun(t, nodes[0], "restart", "--group", "0", "--yes")
	if r := nodes[0].CLI("config", "import"); r.Code != 0 || !strings.Contains(r.Out, "n1, n2, n3:\n    postgresql.parameters.max_files_per_process\n    postgresql.parameters.work_mem") {
		t.Errorf("import: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	setParameters(c, nodes, func(p map[string]string) { clear(p) })
	mustRun(t, nodes[0], "config", "set", "-p", "geqo=off") // returns when all have read the files
	for _, n := range nodes {
		if got, err := cluster.Query[string](n, "postgres", "SELECT concat_ws(' ', current_setting('work_mem'), current_setting('max_files_per_process'), current_setting('geqo'))"); err != nil || got != "9MB 900 off" {
			t.Errorf("%s has %s %v", n.Name, got, err)
		}
	}
	if err := checkListOutput(t, nodes[0], "restart pending", false); err != nil {
		t.Error(err)
	}
}

// clientsNeedTLS: a new cluster lets no application role in without TLS, until a line says so.
func clientsNeedTLS(t *testing.T, c *cluster.Cluster, set func(*cluster.Node, ...string) string) {
	t.Helper()
	p := c.WaitPrimary(0)
	p.Exec("app", "CREATE ROLE plain LOGIN PASSWORD 'plain'")
	enter := func(how string) error {
		conn, err := pgx.Connect(t.Context(), fmt.Sprintf("postgres://plain:plain@%s/app?sslmode=%s", p.PG(), how))
		if err == nil {
			err = conn.Close(t.Context())
		}
		return err
	}
	if err := enter("require"); err != nil {
		t.Errorf("with TLS: %v", err)
	}
	if err := enter("disable"); err == nil || !strings.Contains(err.Error(), "no encryption") {
		t.Errorf("without TLS: %v", err)
	}
	set(p, "--add-hba", "hostnossl app plain 127.0.0.0/8 scram-sha-256")
	c.Eventually("the line lets it in", func() error { return enter("disable") })
}

// TestRaisedLimits: servers restart one by one with a higher limit, which a standby must have before its primary, and the primary is lost after each.
func TestRaisedLimits(t *testing.T) {
	soak.Only(t)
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

// TestLoweredLimits: a standby can only follow with a lower limit once its primary has it, and that primary is lost at each step of its restart.
func TestLoweredLimits(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	for i, lost := range []struct {
		when string
		now  func(p *cluster.Node, postmaster int) bool
	}{
		{"PostgreSQL has ended", func(p *cluster.Node, postmaster int) bool { return p.PID(cluster.Postmaster) != postmaster }},
		{"another one runs", func(p *cluster.Node, postmaster int) bool {
			now := p.PID(cluster.Postmaster)
			return now != 0 && now != postmaster
		}},
		{"it is not open yet", func(*cluster.Node, int) bool { return !c.GroupState(0).IsOpen() }},
	} {
		c.Run("lost when "+lost.when, func(t *testing.T) {
			p := c.WaitPrimary(0)
			want := strconv.Itoa(150 - 10*i)
			mustRun(t, p, "config", "set", "-p", "max_connections="+want)
			other, postmaster := others(nodes, p)[0], p.PID(cluster.Postmaster)
			asked := make(chan struct{})
			go func() {
				defer close(asked)
				other.CLI("restart", "--node", p.Name, "--yes") // it may fail with the node
			}()
			c.Eventually(lost.when, func() error {
				if !lost.now(p, postmaster) {
					return errors.New("not yet")
				}
				return nil
			})
			p.PowerOff()
			<-asked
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

// TestOwnLog: PostgreSQL writes its log itself. The agent still knows why a standby receives nothing, and neither a rewind nor a clone replaces a log.
func TestOwnLog(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	mustRun(t, nodes[0], "config", "set", "-p", "logging_collector=on", "-p", "log_destination=csvlog", "-p", "wal_keep_size=0", "-p", "max_slot_wal_keep_size=1MB")
	mustRun(t, nodes[0], "restart", "--pending", "--yes")
	c.WaitHealthy()
	first := func(n *cluster.Node) uint64 {
		logs, err := filepath.Glob(filepath.Join(n.Dir, "log", "*.csv"))
		if err != nil || len(logs) == 0 {
			t.Fatalf("%s has no log: %v", n.Name, err)
		}
		return inode(t, logs[0])
	}

	c.Run("rewound", func(t *testing.T) {
		old := c.WaitPrimary(0)
		log, data := first(old), inode(t, old.DataDir())
		s := old.WriteLocally()
		s.WaitWrites(1)
		old.FreezeSenders()
		s.WaitWrites(20)
		old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		old.Start()
		c.WaitHealthy()
		if inode(t, old.DataDir()) != data || first(old) != log {
			t.Error("it was cloned, or has another log")
		}
	})

	c.Run("the log that a standby needs is gone", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(nodes, p)[0]
		log, data := first(s), inode(t, s.DataDir())
		s.PowerOff()
		for range 4 {
			p.Exec("postgres", "SELECT pg_logical_emit_message(true, 'x', 'y')", "SELECT pg_switch_wal()", "CHECKPOINT")
		}
		s.Start()
		c.WaitHealthy()
		if inode(t, s.DataDir()) == data || first(s) != log {
			t.Error("it was not cloned, or has another log")
		}
	})

	much := func(p *cluster.Node) {
		_, _ = cluster.Query[string](p, "postgres", "DO $$ BEGIN FOR i IN 1..200 LOOP RAISE LOG '%', repeat('x', 1000); END LOOP; END $$")
	}
	c.Run("the disk of the log is full", func(t *testing.T) {
		p, before := c.WaitPrimary(0), c.GroupState(0).Epoch
		dir := filepath.Join(p.Dir, "log")
		if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=16k,mode=777"); err != nil {
			t.Skipf("no mount here: %v", err)
		}
		defer func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) }()
		p.Exec("postgres", "SELECT pg_rotate_logfile()")
		much(p)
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
		much(p)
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
