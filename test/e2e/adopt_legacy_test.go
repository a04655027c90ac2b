package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

func checkListOutput(t *testing.T, n *cluster.Node, word string, want bool) error {
	t.Helper()
	r := n.CLI("list")
	if r.Code != 0 {
		return fmt.Errorf("list: %s", r.Err)
	}
	if got := strings.Contains(r.Out, word); got != want {
		return fmt.Errorf("list says %q: %v, want %v\n%s", word, got, want, r.Out)
	}
	return nil
}

// TestAdoptRunningServer adopts a server while its application is writing, adds a standby, and then fails over to that
// standby.
func TestAdoptRunningServer(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	l := newLegacy(t, c, "n1")
	hba, err := os.ReadFile(filepath.Join(l.DataDir(), "pg_hba.conf"))
	l.must(err)
	n2 := c.NewNode("n2", 0)
	w := startShopClient(c, l.Node, n2)
	w.waitOrder()

	postmaster := l.PID(cluster.Postmaster)
	if notes := l.adopt(c, longLease); !strings.Contains(notes, "fencing is weak") {
		t.Errorf("bootstrap does not say that fencing is weak: %s", notes)
	}
	w.waitOrder()
	l.Start()
	c.WaitPrimary(0)
	epoch := c.GroupState(0).Epoch
	c.Eventually("list reports the weak fence and the pending restart", func() error {
		if err := checkListOutput(t, l.Node, "weak fencing", true); err != nil {
			return err
		}
		return checkListOutput(t, l.Node, "restart pending", true)
	})
	w.waitOrder()
	w.wantNoFailures("adopted")

	away := time.Now()
	l.Stop()
	l.Start()
	waitAgentBack(c, l.Node, epoch, away)
	c.WaitPrimary(0)
	w.waitOrder()
	w.wantNoFailures("agent restarted")

	c.Eventually("n2 joins the cluster", func() error {
		if r := n2.JoinOnly(c.Token, l.Peer()); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Err)
		}
		return nil
	})
	n2.Start()
	c.WaitHealthy()
	w.waitOrder()
	w.wantNoFailures("standby cloned and synchronous")
	if got := l.PID(cluster.Postmaster); got != postmaster || c.GroupState(0).Epoch != epoch {
		t.Errorf("postmaster %d, epoch %s: it should still be %d under %s", got, c.GroupState(0).Epoch, postmaster,
			epoch)
	}
	if l.psql("shop", "SELECT count(*) FROM orders WHERE n = 0") != "1" {
		t.Error("the original owner can no longer read the data")
	}

	_, at := killPostmasterUntilFailover(c, l.Node)
	w.waitOrder()
	logDuration(t, "the failover", time.Since(at))
	c.WaitHealthy()
	waitSameTimeline(t, c)
	c.Eventually("list no longer reports a weak fence", func() error { return checkListOutput(t, n2, "weak", false) })
	if now, err := os.ReadFile(filepath.Join(l.DataDir(), "pg_hba.conf")); err != nil || string(now) != string(hba) {
		t.Errorf("the original pg_hba.conf was changed (%v):\n%s", err, now)
	}
	w.check()
}

// TestAdoptedServerRestartsWithoutSentinel kills the sentinel of an adopted server. The server can then no longer be
// fenced, so it must be restarted.
func TestAdoptedServerRestartsWithoutSentinel(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	l := newLegacy(t, c, "n1")
	w := startShopClient(c, l.Node)
	l.adopt(c)
	l.Start()
	c.WaitPrimary(0)
	w.waitOrder()
	w.wantNoFailures("adopted")
	postmaster, epoch := l.PID(cluster.Postmaster), c.GroupState(0).Epoch
	l.Kill9(cluster.Sentinel)
	c.WaitState("a primary accepts writes in another epoch", func(st view.Status) error {
		if g := st.State.Groups[0]; !g.IsOpen() || g.Epoch == epoch {
			return fmt.Errorf("epoch %s", g.Epoch)
		}
		return nil
	})
	w.waitOrder()
	if got := l.PID(cluster.Postmaster); got == postmaster || got == 0 {
		t.Errorf("postmaster %d, it was %d: it should have been restarted", got, postmaster)
	}
	w.check()
}

// TestAdoptStoppedServer adopts a data directory after a clean shutdown and after a crash, and checks that the existing
// clients can still connect.
func TestAdoptStoppedServer(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for name, sig := range map[string]syscall.Signal{"clean": syscall.SIGINT, "crashed": syscall.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := cluster.New(t)
			l := newLegacy(t, c, "n1")
			w := startShopClient(c, l.Node)
			w.waitOrder()
			l.stopServer(sig)
			before := inode(t, l.DataDir())
			l.adopt(c, "--database", "app")
			l.Start()
			c.WaitPrimary(0)
			w.waitOrder()
			if inode(t, l.DataDir()) != before {
				t.Error("the data directory was replaced")
			}
			got := l.run("psql", "-X", "-A", "-t", "-h", l.sock, "-p", "6432", "-d", "shop", "-U", "auditor",
				"-c", "SELECT n FROM orders WHERE n = 0")
			if got != "0" {
				t.Errorf("the auditor, who has a trust rule for the socket, reads %q", got)
			}
			c.Eventually("the cluster's database is created next to the existing ones", func() error {
				const sql = "SELECT string_agg(datname, ' ' ORDER BY datname) FROM pg_database WHERE NOT datistemplate"
				if got := l.psql("postgres", sql); got != "app postgres shop" {
					return fmt.Errorf("databases: %s", got)
				}
				return nil
			})
			if got := l.psql("postgres", "SHOW max_connections"); got != "50" {
				t.Errorf("max_connections is %s, want the original value 50", got)
			}
			if st := c.Status().State.Groups[0]; len(st.Grants) == 0 || st.Grants[len(st.Grants)-1].Timeline != 2 {
				t.Errorf("grants: %+v, want a promotion to timeline 2", st.Grants)
			}
			w.check()
		})
	}
}

// TestAdoptRefusals checks that a server that cannot be adopted, and data of another cluster, are refused with an
// explanation and without any change.
func TestAdoptRefusals(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	l := newLegacy(t, c, "n1")
	l.editFile("postgresql.conf", func(s string) string { return s + "port = 6499\n" })
	l.stopServer(syscall.SIGINT)
	l.startServer()
	l.wantAdoptRefused("listens on port 6499, not 6432", "--pg-listen")
	l.stopServer(syscall.SIGINT)
	l.editFile("postgresql.conf", func(s string) string { return strings.TrimSuffix(s, "port = 6499\n") })
	signal := filepath.Join(l.DataDir(), "standby.signal")
	l.must(os.WriteFile(signal, nil, 0o600))
	l.wantAdoptRefused("the server is a standby", "adopt its primary")
	l.must(os.Remove(signal))
	l.startServer()
	if got := l.psql("postgres", "SELECT count(*) FROM pg_roles WHERE rolname LIKE 'matriarch%'"); got != "0" {
		t.Errorf("%s roles were left behind", got)
	}
	l.adopt(c)
	l.Start()
	c.WaitPrimary(0)

	other := newLegacy(t, c, "n2")
	other.stopServer(syscall.SIGINT)
	joined := func(n *cluster.Node, words ...string) {
		t.Helper()
		r := n.JoinOnly(c.Token, l.Peer())
		if r.Code != 1 {
			t.Fatalf("join of %s: exit %d\n%s%s", n.Name, r.Code, r.Out, r.Err)
		}
		for _, w := range words {
			if !strings.Contains(r.Err, w) {
				t.Errorf("the refusal does not say %q: %s", w, r.Err)
			}
		}
		if _, err := os.Stat(n.Config()); err == nil {
			t.Errorf("%s was left behind", n.Config())
		}
	}
	joined(other.Node, "system identifier", "belongs to another database cluster")
	other.Group = 1
	joined(other.Node, "group 1 has no data yet", "bootstrap --adopt")
	l.must(os.Remove(filepath.Join(other.DataDir(), "PG_VERSION")))
	joined(other.Node, "is not empty and contains no database cluster")
	if st := c.State(); len(st.Nodes) != 1 {
		t.Errorf("%d nodes", len(st.Nodes))
	}
}
