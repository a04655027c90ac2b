package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/transcript"
)

// TestGuideSites runs the commands of second-site.md and site-drill.md in docs/guide.
func TestGuideSites(t *testing.T) {
	full.Only(t)
	l := newSiteLab(t)
	if l == nil {
		return
	}
	l.UsesDefaultProxy = true
	l.addAt("main", 0, "db1", "db2", "db3")
	primary := l.WaitPrimary(0)
	runCommand(l.Cluster, primary, "config", "set", "backup=pgbackrest")
	waitBackups(l.Cluster, 1)
	l.addAt("b", 0, "db4", "db5", "db6")
	l.waitReady("main")
	primary.Exec("app", "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
	for _, n := range l.nodes["b"] {
		waitNumber(l.Cluster, n, "SELECT count(*) FROM orders", 1000)
	}
	const isReady = `would promote db\d, and lose the commits after[^!]*$`
	hosts := transcript.NewHosts(l.Cluster)
	hosts.Simulated["systemctl enable --now matriarch"] = (*cluster.Node).Start // The node never becomes synchronous.
	hosts.Open("second-site.md").Await("site status", isReady)

	drill := hosts.Open("site-drill.md")
	drill.Run("site failover --dry-run")
	drill.Optional(`^waiting: |still answers`) // On a busy machine, fewer nodes may answer in time.
	require.Contains(t, drill.Refuse("site failover"), "still answers")
	l.link.Cut(cluster.AllPorts)
	drill.RunSection("3. Remove the standby site from production")
	l.waitOutput(l.Named("db4"), "would promote", "site", "status")
	require.Contains(t, drill.Run("site failover"), "the names of new backups begin with b-")
	drill.RunBefore("token create")

	l.nodes["b"] = l.nodes["b"][1:] // The page shows only the first host's commands.
	l.powerOff("b")
	l.link.Cut(cluster.NoPort)
	drill.RunBefore("site status")
	l.rebuild(primary, "b")
	l.waitReady("main")
	drill.Await("site status", isReady)
	waitNumber(l.Cluster, l.Named("db4"), "SELECT count(*) FROM orders", 1000)
}
