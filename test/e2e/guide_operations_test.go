package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/transcript"
	"matriarch/transport/pki"
)

// startExampleCluster starts the cluster that most pages of the guide show: db1 is the primary, db3 is the Raft leader,
// and db2 is the preferred standby.
func startExampleCluster(t *testing.T) *cluster.Cluster {
	t.Helper()
	t.Parallel()
	c := cluster.New(t)
	c.UsesDefaultProxy = true
	c.EditConfig = func(cfg *config.Config) {
		if cfg.Node.Name == "db2" {
			cfg.Node.Tags.FailoverPriority = 2
		}
	}
	c.Bootstrap("db1", longLease)
	c.Join(0, "db2", "db3")
	resetExampleRoles(c)
	return c
}

// resetExampleRoles makes db1 the primary and db3 the Raft leader, and waits until the cluster is healthy.
func resetExampleRoles(c *cluster.Cluster) {
	c.T.Helper()
	c.WaitHealthy()
	c.Eventually("db3 is the Raft leader, and db1 the primary", func() error {
		if c.WaitPrimary(0).Name != "db1" {
			switchOver(c, c.Nodes[0], "--candidate", "db1", "--yes")
			c.WaitHealthy()
		}
		if leader := c.Leader(); leader.Name != "db3" {
			return fmt.Errorf("%s leads: %+v", leader.Name, leader.CLI("transfer-leader", "db3", "--yes"))
		}
		return nil
	})
	c.WaitState("the new Raft leader has a keepalive of every node", func(st view.Status) error {
		if len(st.SinceKeepalive) < len(st.State.Nodes) {
			return errNotYet
		}
		return nil
	})
	c.WaitHealthy()
}

// TestGuideOperations runs the transcripts of the pages on routine operations.
func TestGuideOperations(t *testing.T) {
	full.Only(t)
	c := startExampleCluster(t)
	hosts := transcript.NewHosts(c)
	db3 := c.Named("db3")

	c.Run("switchover", func(t *testing.T) {
		page := hosts.Open("switchover.md")
		page.Run("--candidate db2")
		c.WaitHealthy()
		page.Await("matriarch list", `db1 +Quorum Standby +streaming`)
		page.Fill(`\d{4}-\d\d-\d\d`, time.Now().AddDate(0, 0, 2).Format(time.DateOnly))
		page.RunSection("Schedule a switchover")
		setNoFailover := func(isSet bool) {
			updateTags(t, db3, func(tags *config.Tags) { tags.NoFailover = isSet })
			c.WaitState("the tag of db3 has changed", func(st view.Status) error {
				if st.State.Nodes[db3.ID()].Tags.NoFailover != isSet {
					return errNotYet
				}
				return nil
			})
		}
		setNoFailover(true)
		page.Refuse("--candidate db3")
		setNoFailover(false)
	})

	c.Run("clients", func(t *testing.T) {
		ca, err := os.ReadFile(filepath.Join(c.Nodes[0].Dir, "pg/tls/ca.crt"))
		require.NoError(t, err)
		fingerprint, err := pki.Fingerprint(ca)
		require.NoError(t, err)
		hosts.Alias("sha256:FINGERPRINT", fingerprint)
		page := hosts.Open("clients.md")
		resetExampleRoles(c)
		page.Optional(`\[::1\]|\^C`) // The host may have no IPv6, and another line may follow the Ctrl-C.
		page.Interrupt("matriarch gateway", `new connections go to a node.*\n`)
		page.RunRest()
	})

	c.Run("restart", func(*testing.T) {
		resetExampleRoles(c)
		hosts.Open("restart.md").RunRest()
	})

	c.Run("maintenance", func(*testing.T) {
		resetExampleRoles(c)
		hosts.Open("maintenance.md").RunRest()
	})

	c.Run("nodes", func(*testing.T) {
		page := hosts.Open("nodes.md")
		resetExampleRoles(c)
		page.Refuse("remove db1")

		db4 := c.NewNode("db4", 0)
		page.RunBefore("matriarch list")
		page.Await("matriarch list", `db4 +Quorum Standby +streaming`)
		page.RunSection("Remove a node")
		db4.WaitExit()
		c.WaitHealthy()

		c.NewNode("db5", 0)
		db3.PowerOff()
		c.WaitHealthy()
		page.RunBefore("matriarch list")
		c.WaitHealthy()
		page.Await("matriarch list", `voters\s+db1\s+db2\s+db5`)
	})
}

// TestGuideFailover has a cluster of its own, because the page shows the whole history, and because the other pages
// would show the notice of the failover.
func TestGuideFailover(t *testing.T) {
	full.Only(t)
	c := startExampleCluster(t)
	page := transcript.NewHosts(c).Open("failover.md")
	page.Optional(`UTC  primary db1 `) // The cause depends on which node notices the failure first.
	page.Optional(`^  Since `)         // A Raft leader that is elected later does not know the time.
	db1 := c.Named("db1")
	db1.PowerOff()
	c.WaitPrimary(0, db1)
	c.WaitHealthy()
	page.Await("matriarch status", `(?s)accepts writes.*db1 is not responding.*has recovered`)
	page.Await("matriarch history", `db1 -> db\d .*\d`)
	page.Run("systemctl start")
	page.Await("matriarch list", `db1 +Quorum Standby +streaming`)
	resetExampleRoles(c)
	page.RunRest()
}
