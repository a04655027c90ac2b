package takeover

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/transcript"
)

// TestGuideTakeover runs the commands of from-patroni.md, after-takeover.md and back-to-patroni.md in docs/guide.
func TestGuideTakeover(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	hosts := transcript.NewHosts(l.Cluster)
	hosts.Simulated["systemctl enable --now matriarch"] = l.startNode
	hostFlags := func(n *cluster.Node) []string { return []string{"--state-dir", n.Dir, "--listen", n.Peer()} }
	hosts.Flags["takeover check"] = hostFlags
	hosts.Flags["takeover prepare"] = hostFlags
	hosts.Paths = func(n *cluster.Node) []string {
		return []string{
			"/etc/patroni/config.yml", patroniFile(n),
			fmt.Sprintf("/var/lib/postgresql/%d/main", l.tools.Version.Major()), n.DataDir(),
		}
	}

	page := hosts.Open("from-patroni.md")
	page.RunBefore("begin --dry-run")
	page.Refuse("begin --dry-run")
	page.RunBefore("matriarch list")
	l.awaitHealthy()
	page.Optional(`^Raft: `) // The line names the slowest commit only if that took a millisecond.
	page.Await("matriarch list", "accepts writes")

	l.runTranslatedCommands()

	hosts.Open("back-to-patroni.md").RunRest()
	l.awaitPatroni(true)
	l.expectNoLoss(l.members[2]) // The table has a reinit.
}

// runTranslatedCommands runs the commands that the table in after-takeover.md offers instead of those of patronictl.
func (l *lab) runTranslatedCommands() {
	page, err := os.ReadFile("../../docs/guide/after-takeover.md")
	l.must(err)
	table := regexp.MustCompile("(?m)\\| `matriarch (.*)` \\|$").FindAllStringSubmatch(string(page), -1)
	require.NotEmpty(l.T, table)
	for _, row := range table {
		command := row[1]
		r := l.members[0].CLI(strings.Fields(command)...)
		if strings.Contains(r.Err, "use --yes") {
			r = l.members[0].CLI(strings.Fields(command + " --yes")...)
		}
		require.Zero(l.T, r.Code, "%s\n%s%s", command, r.Out, r.Err)
		if strings.HasPrefix(command, "reinit") {
			l.awaitClone(l.members[2])
		}
		if command != "maintenance begin" {
			l.awaitHealthy()
		}
	}
}
