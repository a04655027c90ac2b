package inspect

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestSize(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0 B", 1: "1 B", 1023: "1023 B", 1024: "1 kB", 1 << 20: "1.0 MB",
		16 << 20: "16.0 MB", 3 << 30: "3.0 GB",
	} {
		if got := progress.Size(n); got != want {
			t.Errorf("%d: %s", n, got)
		}
	}
	if got := pgformat.Version(150020).String(); got != "15.20" {
		t.Error(got)
	}
}

func TestOutputDuringOutage(t *testing.T) {
	const start = "on each voter that is down (check coord-1, work1-2): systemctl start matriarch"
	silent := viewtest.Paused()
	silent.SinceKeepalive[viewtest.Work2] = 4 * time.Second
	for _, c := range []struct {
		st               view.Status
		args, first, has string
	}{
		{viewtest.NoLeader(), "status", "X No Raft majority: writes", start},
		{viewtest.NoLeader(), "explain --group 0", "X No Raft majority", start},
		{viewtest.NoLeader(), "history", "X No Raft majority", "This history omits"},
		{viewtest.Status(viewtest.Coord2), "history", "Last change", ""},
		{viewtest.NoPrimary(), "history", "Last change", "its lease expired"},
		{silent, "status", "X Group 1 may not be accepting writes", "WRITES IN DOUBT"},
		{silent, "dsn --node work1-1", "", "host='10.0.0.4' "},
		{silent, "dsn --node work1-1", "", "port='5432' sslmode='require' target_session_attrs='any'"},
	} {
		f := clitest.NewFake()
		f.Leader = c.st
		if got := clitest.Invoke(t, f, "", strings.Fields(c.args)...); !strings.HasPrefix(got.Out, c.first) ||
			!strings.Contains(got.Out, c.has) {
			t.Errorf("%s: %+v", c.args, got)
		}
	}
}

func TestCheckWaitsForTheFirstClientProbe(t *testing.T) {
	unknown := viewtest.Healthy()
	viewtest.ChangeNode(&unknown, viewtest.Work2, func(n *fsm.Node) { n.Report.Clients = fsm.ClientProbe{} })
	for unknownAnswers, wantCode := range map[int]int{2: 0, math.MaxInt: 1} {
		f := clitest.NewFake()
		f.OnCluster = func(n int) view.Status {
			if n <= unknownAnswers {
				return unknown
			}
			return viewtest.Healthy()
		}
		if got := clitest.Invoke(t, f, "", "status", "--check"); got.Code != wantCode {
			t.Errorf("%d answers without a result: %+v", unknownAnswers, got)
		}
	}
}

func TestStatusPrintsArchiveStateOnce(t *testing.T) {
	f := clitest.NewFake()
	f.Leader.State.Cluster.Settings.Backups.Tool = fsm.PgBackRest
	f.Leader.State.Cluster.Settings.Citus = false
	for id := range f.Leader.State.Groups {
		f.EditGroup(id, func(g *fsm.Group) {
			last, _ := g.LastGrant()
			g.Backups.Catalog = []fsm.Backup{{Repo: 1, Full: true, Ended: viewtest.Now, Timeline: last.Timeline}}
		})
	}
	f.EditGroup(1, func(g *fsm.Group) { g.Backups.Repositories = []fsm.Repository{{ID: 1}} })
	out := clitest.Invoke(t, f, "", "status").Out
	if strings.Count(out, "backup test") != 1 || strings.Contains(out, "no WAL") {
		t.Errorf("want one line about restore tests, and no claim that the archive is empty:\n%s", out)
	}
}

func TestStatusNotesMissingTLS(t *testing.T) {
	for _, links := range []fsm.LinkSecurity{fsm.LinksOff, fsm.LinksOn} {
		st := viewtest.Status(viewtest.Coord1)
		st.State.Cluster.Settings.PostgresTLS, st.State.Cluster.Settings.Citus = links, true
		var out strings.Builder
		renderStatus(tty.Of(&out), view.NewCluster(st), st.State)
		if strings.Contains(out.String(), "postgresql_tls is off") != (links == fsm.LinksOff) {
			t.Errorf("%s: got %s", links, &out)
		}
	}
}

func TestCheckSaysWhetherANodeMayBeStopped(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "status", "--check", "work1-2")
	require.Zero(t, got.Code, got)
	clitest.WantPhrases(t, got.Out, "If it stopped or failed now: work1-1 would take over")
	f.Leader.SinceKeepalive[viewtest.Coord2] = time.Minute
	got = clitest.Invoke(t, f, "", "status", "--check", "work1-2")
	require.Equal(t, 1, got.Code, got)
	clitest.WantPhrases(t, got.Out, "there would be no Raft majority")
	require.Zero(t, clitest.Invoke(t, f, "", "status", "work1-2").Code)
}

func TestCheckAsksTheNodesThatTheLeaderConsidersAlive(t *testing.T) {
	for want, change := range map[string]func(*clitest.Fake){
		"with 1 of 3 voters left; coord-2 did not answer": func(f *clitest.Fake) { delete(f.Nodes, viewtest.Coord2) },
		"work1-1 did not answer": func(f *clitest.Fake) {
			f.Nodes[viewtest.Work1] = view.Status{} // Its agent has just started.
		},
		"no node would take over": func(f *clitest.Fake) {
			f.Nodes[viewtest.Work1].Self.Report = fsm.Report{State: fsm.StateStarting}
		},
	} {
		f := clitest.NewFake()
		change(f)
		got := clitest.Invoke(t, f, "", "status", "--check", "work1-2")
		require.Equal(t, 1, got.Code, got)
		clitest.WantPhrases(t, got.Out, want)
	}
}
