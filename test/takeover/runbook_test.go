package takeover

import (
	"regexp"
	"strings"
	"testing"

	"matriarch/docs/runbooks"
	"matriarch/test/harness/full"
)

// TestRunbook pauses a resumed store as the runbook says. It also runs each procedure with --dry-run.
func TestRunbook(t *testing.T) {
	full.Only(t)
	l, n, _ := startSample(t, "percona")
	text, _ := runbooks.Text("takeover")
	runDry := func(args ...string) {
		before := l.State().Cluster.Takeover
		l.takeover(append(args, "--dry-run")...)
		if l.State().Cluster.Takeover != before {
			t.Fatalf("the dry run of %s has changed the stage", args[0])
		}
	}
	l.prepare()
	runDry("begin", "--no-majority")
	l.takeover("begin", "--no-majority")
	runDry("finish")
	runDry("undo")
	l.patronictl(n, "edit-config", "--set", "pause=false", "--force")
	l.expectRefusal(n, "matriarch runbook takeover", "takeover", "undo", "--yes")
	l.patronictl(n, strings.Fields(regexp.MustCompile("`patronictl -c FILE (.*)`").FindStringSubmatch(text)[1])...)
	l.takeover("undo")
	n.Interrupt()
	l.expectRefusal(n, "matriarch runbook takeover", hostArgs(n, "check")...)
}
