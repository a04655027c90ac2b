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

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestHooks checks that the next candidate is tried when pre_promote fails, and that fence_command receives the former
// primary on each candidate.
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
	check := script("check",
		fmt.Sprintf(`echo "$MATRIARCH_NODE" >>%[1]s/asked; test ! -e "%[1]s/refuse-$MATRIARCH_NODE"`, dir))
	fence := script("fence", `echo "$MATRIARCH_NODE fences $MATRIARCH_OLD_PRIMARY at $MATRIARCH_OLD_POSTGRES, `+
		`epoch $MATRIARCH_OLD_EPOCH, $1" >>`+dir+"/fenced")
	for _, n := range nodes {
		n.Stop()
		cfg, err := config.Load(n.Config())
		require.NoError(t, err)
		cfg.Hooks.PrePromote, cfg.Hooks.FenceCommand = check, fence
		require.NoError(t, cfg.Save(n.Config()))
		n.Start()
	}
	c.WaitHealthy()

	old := c.WaitPrimary(0)
	standbys := others(nodes, old)
	// Candidates at the same LSN are tried in the order of their names.
	refuser, taker := standbys[0], standbys[1]
	require.NoError(t, os.WriteFile(filepath.Join(dir, "refuse-"+refuser.Name), nil, 0o600))
	w := c.Write(0)
	w.Check() // This also stops the writer.
	c.WaitHealthy()
	epoch := c.GroupState(0).Epoch
	for _, f := range []string{"asked", "fenced"} { // The restarts may have caused a failover.
		require.NoError(t, os.RemoveAll(filepath.Join(dir, f)))
	}
	old.Freeze(cluster.Agent) // A running agent writes a WAL record every 2 s.
	c.Eventually("the standbys have received all WAL", func() error {
		if old.PID(cluster.Postmaster) == 0 { // The server has been fenced, so it writes no more WAL.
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
	first, _, _ := strings.Cut(asked, "\n")
	if first != refuser.Name || !strings.HasSuffix(strings.TrimSpace(asked), taker.Name) {
		t.Errorf("pre_promote ran on:\n%swant %s first, %s last", asked, refuser.Name, taker.Name)
	}
	fenced := readTextFile(t, filepath.Join(dir, "fenced"))
	for _, n := range standbys {
		want := fmt.Sprintf("%s fences %s at %s, epoch %s, an argument\n", n.Name, old.Name, old.PG(), epoch)
		if !strings.Contains(fenced, want) {
			t.Errorf("fence_command received:\n%swant %s", fenced, want)
		}
	}
	refused := false
	for _, h := range c.State().History[0] {
		refused = refused || h.Kind == "released" && strings.Contains(h.Reason.String(), "pre_promote")
	}
	if !refused {
		t.Errorf("the history does not record the failed pre_promote: %+v", c.State().History[0])
	}

	old.Start()
	c.WaitHealthy()
	fenced = readTextFile(t, filepath.Join(dir, "fenced"))
	switchOver(c, taker, "--candidate", old.Name, "--force", "--yes")
	if more := readTextFile(t, filepath.Join(dir, "fenced")); more != fenced {
		t.Errorf("a primary that shut down cleanly was fenced:\n%s", more)
	}
	c.WaitHealthy()
	if p := c.WaitPrimary(0); p != old || old.PID(cluster.Postmaster) == 0 {
		t.Errorf("the primary is %s", p.Name)
	}
}

// TestCallbacks checks that Patroni's callbacks run in order, once each and with their arguments, even after a callback
// hangs.
func TestCallbacks(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	dir := filepath.Join(c.Dir, "callbacks")
	//nolint:gosec // PostgreSQL's account writes to the directory.
	require.NoError(t, errors.Join(os.Mkdir(dir, 0o777), os.Chmod(dir, 0o777)))
	script := filepath.Join(dir, "record")
	body := fmt.Sprintf(`#!/bin/sh
echo "$*" >>%[1]s/$MATRIARCH_NODE
if test -e %[1]s/hang; then rm %[1]s/hang; sleep 600; fi
`, dir)
	if err := os.WriteFile(script, []byte(body), 0o755); err != nil { //nolint:gosec // it is run
		t.Fatal(err)
	}
	for _, n := range nodes {
		cfg, err := config.Load(n.Config())
		require.NoError(t, err)
		record := []string{script}
		cfg.Hooks.Timeout, cfg.Hooks.BeforeStop = 3*time.Second, []string{script, "before_stop"}
		cfg.Hooks.Patroni = config.Callbacks{
			OnStart: record, OnStop: record, OnRestart: record, OnReload: record, OnRoleChange: record,
		}
		require.NoError(t, cfg.Save(n.Config()))
	}
	wantExitZero(t, nodes[0].CLI("reload"))
	c.WaitHealthy()
	scope, _, _ := strings.Cut(c.State().Cluster.ID, "-")
	wantCalls := map[*cluster.Node]string{}
	expect := func(n *cluster.Node, actions ...string) {
		t.Helper()
		for _, a := range actions {
			if strings.Contains(a, " ") {
				a += " " + scope
			}
			wantCalls[n] += a + "\n"
		}
		c.Eventually(n.Name+" has run the callbacks", func() error {
			if b, err := os.ReadFile(filepath.Join(dir, n.Name)); err != nil || string(b) != wantCalls[n] {
				return fmt.Errorf("%w\n%swant\n%s", err, b, wantCalls[n])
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

	//nolint:gosec // PostgreSQL's account removes the file.
	require.NoError(t, os.WriteFile(filepath.Join(dir, "hang"), nil, 0o666))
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
	require.NoError(t, err)
	return string(b)
}
