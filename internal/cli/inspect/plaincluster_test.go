package inspect

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestCommandsWithoutCitusDoNotMentionGroups(t *testing.T) {
	if testing.Short() {
		t.Skip("has too many cases for -short")
	}
	commands := []string{
		"status", "status work1-1", "list", "topology", "history", "history --all", "explain", "explain work1-2", "dsn",
		"slots list", "slots add cdc --type physical --wait 0", "maintenance status", "maintenance begin",
		"maintenance end", "switchover", "switchover --dry-run", "switchover --cancel", "failover", "restart",
		"reinit work1-1", "remove work1-1", "remove work1-2", "config set automatic_failover=false",
		"config set mode=off", "config set mode=off --yes", "token create", "pause", "resume",
		"config set strict=true synchronous_node_count=5",
	}
	for name, st := range viewtest.States() {
		st = viewtest.WithoutCitus(st)
		for _, command := range commands {
			f := clitest.NewFake()
			f.Leader = st
			for id, own := range f.Nodes {
				own.State = st.State
				f.Nodes[id] = own
			}
			got := clitest.Invoke(t, f, "n\n", strings.Fields(command)...)
			if found := viewtest.GroupWords.FindAllString(got.Out+got.Err, -1); found != nil {
				t.Errorf("%s: matriarch %s: %q", name, command, found)
			}
		}
		screen := renderText(func(out tty.Stream) {
			out.Width = 200
			w := &watch{now: st.At.UTC, status: st, answeredAt: st.At}
			w.draw(out)
		})
		if found := viewtest.GroupWords.FindAllString(screen, -1); found != nil {
			t.Errorf("%s: list --watch: %q", name, found)
		}
	}
}

func TestFailoverIsUnavailableWithoutSynchronousStandby(t *testing.T) {
	groups := view.NewCluster(viewtest.Degraded()).Groups
	if a, b := render.AutoFailoverText(groups[0]), render.AutoFailoverText(groups[1]); a != "on" || b != "UNAVAILABLE" {
		t.Errorf("healthy group: %q, degraded group: %q", a, b)
	}
}

func TestPendingParametersAreListedOnce(t *testing.T) {
	st := viewtest.Healthy()
	for _, id := range []fsm.NodeID{viewtest.Work1, viewtest.Work2} {
		viewtest.ChangeNode(&st, id, func(n *fsm.Node) {
			n.Report.Conditions.Add(fsm.RestartPending.With("wal_level", "", "", false),
				fsm.RestartPending.With("huge_pages", "", "", false))
		})
	}
	got := renderText(func(w tty.Stream) { render.Problems(w, view.NewCluster(st), false) })
	if strings.Count(got, "huge_pages") != 1 || !strings.Contains(got, "(also work1-1)") {
		t.Error(got)
	}
}
