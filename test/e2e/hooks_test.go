package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"matriarch/internal/config"
	"matriarch/internal/view/wording"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

// TestHooks: a candidate whose pre_promote says no lets the next one try, and each is told whom to fence.
func TestHooks(t *testing.T) {
	c, nodes := startThreeNodes(t)
	dir := filepath.Join(c.Dir, "hooks")
	if err := os.Mkdir(dir, 0o777); err != nil { //nolint:gosec // PostgreSQL's user writes there
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o777); err != nil { //nolint:gosec // PostgreSQL's user writes there
		t.Fatal(err)
	}
	script := func(name, body string) []string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"+body+"\n"), 0o755); err != nil { //nolint:gosec // it is run
			t.Fatal(err)
		}
		return []string{path, "an argument"}
	}
	check := script("check", fmt.Sprintf(`echo "$MATRIARCH_NODE" >>%[1]s/asked; test ! -e "%[1]s/refuse-$MATRIARCH_NODE"`, dir))
	fence := script("fence", fmt.Sprintf(`echo "$MATRIARCH_NODE fences $MATRIARCH_OLD_PRIMARY at $MATRIARCH_OLD_POSTGRES, epoch $MATRIARCH_OLD_EPOCH, $1" >>%s/fenced`, dir))
	for _, n := range nodes {
		n.Stop()
		cfg, err := config.Load(n.Config())
		if err != nil {
			t.Fatal(err)
		}
		cfg.Hooks.PrePromote, cfg.Hooks.FenceCommand = check, fence
		if err := cfg.Save(n.Config()); err != nil {
			t.Fatal(err)
		}
		n.Start()
	}
	c.WaitHealthy()

	old := c.WaitPrimary(0)
	standbys := others(nodes, old)
	// With equal positions the first by name is the first to be tried.
	refuser, taker := standbys[0], standbys[1]
	if err := os.WriteFile(filepath.Join(dir, "refuse-"+refuser.Name), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	w := c.Write(0)
	w.Check() // and ends it
	c.WaitHealthy()
	epoch := c.GroupState(0).Epoch
	for _, f := range []string{"asked", "fenced"} { // the restarts may have cost a failover
		if err := os.RemoveAll(filepath.Join(dir, f)); err != nil {
			t.Fatal(err)
		}
	}
	old.Freeze(cluster.Agent) // it writes a record every 2 s
	c.Eventually("the standbys have the same", func() error {
		if old.PID(cluster.Postmaster) == 0 { // fenced meanwhile, which is as good
			return nil
		}
		at, err := cluster.Query[string](old, "postgres", "SELECT pg_current_wal_flush_lsn()::text")
		for _, n := range standbys {
			got, nerr := cluster.Query[string](n, "postgres", "SELECT coalesce(pg_last_wal_receive_lsn()::text, '')")
			if err != nil || nerr != nil || got != at {
				return fmt.Errorf("%s has %q of %q: %w", n.Name, got, at, errors.Join(err, nerr))
			}
		}
		return nil
	})
	old.PowerOff()
	if p := c.WaitPrimary(0, old); p != taker {
		t.Errorf("the primary is %s, whose pre_promote refuses", p.Name)
	}
	asked := readTextFile(t, filepath.Join(dir, "asked"))
	if first, _, _ := strings.Cut(asked, "\n"); first != refuser.Name || !strings.HasSuffix(strings.TrimSpace(asked), taker.Name) {
		t.Errorf("pre_promote ran on:\n%swant %s first, %s last", asked, refuser.Name, taker.Name)
	}
	fenced := readTextFile(t, filepath.Join(dir, "fenced"))
	for _, n := range standbys {
		if want := fmt.Sprintf("%s fences %s at %s, epoch %s, an argument\n", n.Name, old.Name, old.PG(), epoch); !strings.Contains(fenced, want) {
			t.Errorf("fence_command was told:\n%swant %s", fenced, want)
		}
	}
	refused := false
	for _, h := range c.State().History[0] {
		refused = refused || h.Kind == "released" && strings.Contains(wording.Describe(h.Reason), "pre_promote")
	}
	if !refused {
		t.Errorf("the history does not tell who refused: %+v", c.State().History[0])
	}

	old.Start()
	c.WaitHealthy()
	fenced = readTextFile(t, filepath.Join(dir, "fenced"))
	switchOver(c, taker, "--candidate", old.Name, "--force", "--yes")
	if more := readTextFile(t, filepath.Join(dir, "fenced")); more != fenced {
		t.Errorf("a primary that ended in good order was fenced:\n%s", more)
	}
	c.WaitHealthy()
	if p := c.WaitPrimary(0); p != old || old.PID(cluster.Postmaster) == 0 {
		t.Errorf("the primary is %s", p.Name)
	}
}

// TestCallbacks: Patroni's callbacks come in order, each once, with its arguments, also behind one that hangs.
func TestCallbacks(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	dir := filepath.Join(c.Dir, "callbacks")
	if err := errors.Join(os.Mkdir(dir, 0o777), os.Chmod(dir, 0o777)); err != nil { //nolint:gosec // PostgreSQL's user writes there
		t.Fatal(err)
	}
	script := filepath.Join(dir, "tell")
	body := fmt.Sprintf("#!/bin/sh\necho \"$*\" >>%[1]s/$MATRIARCH_NODE\nif test -e %[1]s/hang; then rm %[1]s/hang; sleep 600; fi\n", dir)
	if err := os.WriteFile(script, []byte(body), 0o755); err != nil { //nolint:gosec // it is run
		t.Fatal(err)
	}
	for _, n := range nodes {
		cfg, err := config.Load(n.Config())
		if err != nil {
			t.Fatal(err)
		}
		tell := []string{script}
		cfg.Hooks.Timeout, cfg.Hooks.BeforeStop = 3*time.Second, []string{script, "before_stop"}
		cfg.Hooks.Patroni = config.Callbacks{OnStart: tell, OnStop: tell, OnRestart: tell, OnReload: tell, OnRoleChange: tell}
		if err := cfg.Save(n.Config()); err != nil {
			t.Fatal(err)
		}
	}
	wantExitZero(t, nodes[0].CLI("reload"))
	c.WaitHealthy()
	scope, _, _ := strings.Cut(c.State().Cluster.ID, "-")
	told := map[*cluster.Node]string{}
	expect := func(n *cluster.Node, actions ...string) {
		t.Helper()
		for _, a := range actions {
			if strings.Contains(a, " ") {
				a += " " + scope
			}
			told[n] += a + "\n"
		}
		c.Eventually(n.Name+" was told", func() error {
			if b, err := os.ReadFile(filepath.Join(dir, n.Name)); err != nil || string(b) != told[n] {
				return fmt.Errorf("%w\n%swant\n%s", err, b, told[n])
			}
			return nil
		})
	}
	p := c.WaitPrimary(0)
	standbys := others(nodes, p)
	s, other := standbys[0], standbys[1]
	expect(p, "on_reload primary")
	expect(s, "on_reload replica")
	expect(other, "on_reload replica")

	wantExitZero(t, p.CLI("config", "set", "-p", "work_mem=9MB", "--node", s.Name))
	expect(s, "on_reload replica")
	wantExitZero(t, p.CLI("restart", "--node", s.Name, "--yes"))
	expect(s, "before_stop", "on_restart replica")
	wantExitZero(t, p.CLI("restart", "--node", p.Name, "--yes"))
	expect(p, "before_stop", "on_restart primary")
	c.WaitHealthy()

	if err := os.WriteFile(filepath.Join(dir, "hang"), nil, 0o666); err != nil { //nolint:gosec // PostgreSQL's user removes it
		t.Fatal(err)
	}
	switchOver(c, p, "--candidate", s.Name, "--yes")
	expect(p, "before_stop", "on_stop primary", "on_role_change replica")
	expect(s, "on_role_change primary")
	c.WaitHealthy()

	s.Kill9(cluster.Postmaster)
	c.WaitPrimary(0, s)
	c.WaitHealthy()
	expect(s, "on_stop primary", "on_role_change replica")
	if n := c.WaitPrimary(0); n == other {
		expect(other, "on_role_change primary")
	} else {
		expect(p, "on_role_change primary")
	}
	s.Interrupt()
	expect(s, "before_stop", "on_stop replica")
	s.Start()
	expect(s, "on_start replica")
	c.WaitHealthy()
}

func readTextFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
