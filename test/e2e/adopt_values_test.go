package e2e

import (
	"path/filepath"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestAdoptionKeepsUsualValues checks that values from a typical Patroni configuration survive an adoption, a restart
// and a switchover.
func TestAdoptionKeepsUsualValues(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	extra := filepath.Join(c.Dir, "extra")
	mkdirFor(t, extra, "postgres")
	sockets := filepath.Join(c.Dir, "db1", "sock") + ", " + extra
	l := newLegacy(t, c, "db1", "wal_level = hot_standby", "max_wal_senders = 5", "max_replication_slots = 3",
		"max_worker_processes = 8", "cluster_name = shop", "synchronous_commit = remote_apply",
		"unix_socket_directories = '"+sockets+"'")
	l.adopt(c, "--database", "app")
	l.Start()
	c.WaitPrimary(0)
	mustRun(t, l.Node, "restart", "--all", "--yes")
	c.WaitPrimary(0)
	if got := query[string](t, l.Node, "SHOW unix_socket_directories"); got != sockets {
		t.Errorf("unix_socket_directories is %q", got)
	}
	// The standby must start although the primary, which has the same port, occupies both directories.
	c.Join(0, "db2")
	c.WaitHealthy()
	mustRun(t, l.Node, "switchover", "--yes")
	p := c.WaitPrimary(0, l.Node)
	c.WaitHealthy()
	for _, n := range c.Nodes {
		got := query[string](t, n, `SELECT string_agg(setting, ' ' ORDER BY name) FROM pg_settings WHERE name ~
			'^(wal_level|max_(wal_senders|replication_slots|worker_processes)|cluster_name|synchronous_commit)$'`)
		if got != "shop 3 5 8 remote_apply replica" {
			t.Errorf("%s has %q", n.Name, got)
		}
	}
	wantOutput(t, p.CLI("slots", "add", "cdc", "--type", "logical", "--database", "shop", "--plugin", "pgoutput"),
		false, "wal_level = replica")
	mustRun(t, p, "slots", "add", "first")
	wantOutput(t, p.CLI("slots", "add", "second"), false, "max_replication_slots = 3")
	wantOutput(t, c.NewNode("db3", 0).JoinOnly(c.Token, p.Peer()), false, "max_replication_slots = 3")
}
