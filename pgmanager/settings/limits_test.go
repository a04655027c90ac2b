package settings_test

import (
	"fmt"
	"slices"
	"syscall"
	"testing"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestLowerLimits checks that lower limits take effect when the primary restarts, and afterwards on its standbys. Until
// then, a standby does not report a pending restart.
func TestLowerLimits(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t, func(c *host.Config) {
		c.Parameters["max_connections"], c.Parameters["max_locks_per_transaction"] = "90", "100"
	})
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	limitsOf := func(n *pgtest.Node) string {
		const query = "SELECT current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')"
		return pgtest.Value[string](n, query)
	}
	awaitPending := func(n *pgtest.Node, want bool) {
		t.Helper()
		n.Eventually(fmt.Sprintf("has limits that wait for a restart: %v", want), func(o pgmanager.Observation) bool {
			n.Auditor.AuditNext()
			return slices.Contains(o.PendingRestart, "max_connections") == want &&
				o.LowersLimits == (want && !o.InRecovery)
		})
	}
	if got := limitsOf(s); got != "90 100" { // The standby's own values are 40 and 64.
		t.Fatalf("the standby has %s", got)
	}
	s.Must(s.Applier.Reload(s.Ctx()))
	awaitPending(s, false)
	p.Host.Parameters["max_connections"] = "40"
	delete(p.Host.Parameters, "max_locks_per_transaction")
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	awaitPending(p, true)

	p.Stop(syscall.SIGINT)
	p.Must(p.Settings.LowerLimits(p.Ctx()))
	p.Must(p.Settings.LowerLimits(p.Ctx()))
	p.Start()
	p.Promote()
	if got := limitsOf(p); got != "40 64" {
		t.Fatalf("the restarted primary has %s", got)
	}
	awaitPending(p, false)
	s.Follow(p, pgtest.Epoch(1))
	at := p.Observe().Position
	s.Eventually("caught up", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	s.Stop(syscall.SIGINT)
	s.Follow(p, pgtest.Epoch(1))
	if got := limitsOf(s); got != "40 64" {
		t.Fatalf("the restarted standby has %s", got)
	}
	awaitPending(s, false)
}

func TestRaisedLimits(t *testing.T) {
	n := pgtest.Primary(t)
	n.Stop(syscall.SIGINT)
	n.Host.Parameters = map[string]string{"max_connections": "25"}
	_, err := n.Applier.Apply(settings.Desired{})
	n.Must(err)
	s, err := n.Starter.Prepare(n.Ctx())
	n.Must(err)
	if !slices.Contains(s.Argv, "max_connections=40") || !slices.Contains(s.Argv, "max_wal_senders=10") {
		t.Fatalf("command: %q", s.Argv)
	}
	n.Start() // With 25, the standby would refuse to replay its own WAL.
}
