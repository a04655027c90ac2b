package takeover

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestManual runs the commands of docs/guide/from-patroni.md. The table of commands runs before the way back.
func TestManual(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	page, err := os.ReadFile("../../docs/guide/from-patroni.md")
	l.must(err)
	procedure := regexp.MustCompile(`(?m)^    (?:MATRIARCH_TOKEN=\S+ )?matriarch (.*)$`).
		FindAllStringSubmatch(string(page), -1)
	table := regexp.MustCompile("(?m)\\| `matriarch (.*)` \\|$").FindAllStringSubmatch(string(page), -1)
	first := l.members[0]
	run := func(n *cluster.Node, line string) string {
		if strings.Contains(line, "config.yml") { // The hosts share this machine.
			line += " --state-dir " + n.Dir + " --listen " + n.Peer()
		}
		r := n.CLIWithInput("", strings.Fields(strings.NewReplacer("/etc/patroni/config.yml", patroniFile(n),
			"10.0.0.11:7400", first.Peer(), "mt1...", l.Token).Replace(line))...)
		if strings.Contains(r.Err, "use --yes") {
			r = n.CLI(strings.Fields(line + " --yes")...)
		}
		if r.Code != 0 {
			t.Fatalf("%s: exit %d\n%s%s", line, r.Code, r.Out, r.Err)
		}
		t.Logf("%s# matriarch %s\n%s%s", n.Name, line, r.Err, r.Out)
		return r.Out
	}
	for _, match := range procedure {
		switch line := match[1]; {
		case strings.Contains(line, "--join"):
			for _, n := range l.members[1:] {
				run(n, line+" --token mt1...") // Parallel tests share their environment.
				l.startNode(n)
			}
		case strings.Contains(line, "prepare"):
			l.Token = regexp.MustCompile(`mt1[\w.-]+`).FindString(run(first, line))
			l.startNode(first)
		case line == "takeover undo --dry-run":
			for _, row := range table {
				run(first, row[1])
				if strings.HasPrefix(row[1], "reinit") {
					l.awaitClone(l.members[2])
				}
				if row[1] != "maintenance begin" {
					l.awaitHealthy()
				}
			}
			fallthrough
		default:
			run(first, line)
		}
	}
	l.awaitPatroni(true)
	l.expectNoLoss(l.members[2]) // The table has a reinit.
}
