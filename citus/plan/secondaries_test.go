package plan

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestWantStandbys(t *testing.T) {
	const mb = 1 << 20
	e := fsm.Epoch{Inc: 1, N: 2}
	now := time.Unix(1000, 0)
	streaming := func(n string, replay fsm.LSN, at time.Duration) fsm.Node {
		return fsm.Node{
			ID: fsm.NodeID(n), Group: 1, Name: n, Postgres: n + ":5432",
			Report: fsm.Report{At: now.Add(at), State: "streaming", Role: "standby", Epoch: e, Replay: replay},
		}
	}
	primary := fsm.Node{
		ID: "p", Group: 1, Name: "p", Postgres: "p:5432",
		Report: fsm.Report{At: now, State: "running", Role: "primary", Epoch: e, Replay: 100 * mb},
	}
	tagged := streaming("a", 100*mb, 0)
	tagged.Tags.User = map[string]string{"nodecluster": "reader"}
	tests := []struct {
		name  string
		nodes []fsm.Node
		want  []Secondary
	}{
		{
			"small lag",
			[]fsm.Node{streaming("b", 90*mb, 0), streaming("a", 100*mb, 0)},
			[]Secondary{standby("a", Serving), standby("b", Serving)},
		},
		{
			"one of two standbys lags",
			[]fsm.Node{streaming("a", 100*mb, 0), streaming("b", 50*mb, time.Second)},
			[]Secondary{standby("a", Serving), standby("b", Unavailable)},
		},
		{"the only standby lags", []fsm.Node{streaming("a", 50*mb, time.Second)}, []Secondary{standby("a", Uncertain)}},
		{
			"a slightly older report does not prove lag",
			[]fsm.Node{streaming("a", 100*mb, 0), streaming("b", 50*mb, -4*time.Second)},
			[]Secondary{standby("a", Serving), standby("b", Uncertain)},
		},
		{
			"a much older report counts as lag",
			[]fsm.Node{streaming("a", 100*mb, 0), streaming("b", 50*mb, -time.Minute)},
			[]Secondary{standby("a", Serving), standby("b", Unavailable)},
		},
		{
			"following an older epoch",
			[]fsm.Node{with(streaming("a", 100*mb, 0), func(n *fsm.Node) { n.Report.Epoch = fsm.Epoch{Inc: 1, N: 1} })},
			[]Secondary{standby("a", Unavailable)},
		},
		{
			"not streaming",
			[]fsm.Node{with(streaming("a", 100*mb, 0), func(n *fsm.Node) { n.Report.State = "running" })},
			[]Secondary{standby("a", Unavailable)},
		},
		{
			"the Citus library rejects the package",
			[]fsm.Node{with(streaming("a", 100*mb, 0), func(n *fsm.Node) {
				n.Report.Citus = fsm.CitusVersions{Library: "12.1.9", Package: "13.2-1"}
			})},
			[]Secondary{standby("a", Unavailable)},
		},
		{
			"delayed",
			[]fsm.Node{with(streaming("a", 100*mb, 0), func(n *fsm.Node) { n.Report.Delay = "1h" })},
			[]Secondary{},
		},
		{
			"tagged noloadbalance",
			[]fsm.Node{with(streaming("a", 100*mb, 0), func(n *fsm.Node) { n.Tags.NoLoadBalance = true })},
			[]Secondary{},
		},
		{
			"silent on an idle cluster",
			[]fsm.Node{streaming("a", 100*mb, 0), streaming("silent", 100*mb, 0)},
			[]Secondary{standby("a", Serving), standby("silent", Unavailable)},
		},
		{
			"a lagging standby is better than one without any keepalive",
			[]fsm.Node{streaming("a", 50*mb, time.Second), streaming("unheard", 100*mb, 0)},
			[]Secondary{standby("a", Uncertain), standby("unheard", Unavailable)},
		},
		{"node cluster", []fsm.Node{tagged}, []Secondary{{Addr: addr("a"), NodeCluster: "reader"}}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := &fsm.State{
				Cluster: fsm.Cluster{Settings: fsm.DefaultSettings()}, Nodes: map[fsm.NodeID]fsm.Node{"p": primary},
				Groups: map[fsm.GroupID]fsm.Group{
					1: {
						ID: 1, SystemID: "s", Lease: fsm.Lease{Holder: "p"}, Epoch: e,
						Sync: fsm.SyncState{Confirmed: e},
					},
				},
			}
			for _, n := range tt.nodes {
				s.Nodes[n.ID] = n
			}
			sinceKeepalive := map[fsm.NodeID]time.Duration{"a": time.Second, "b": 0, "silent": 2 * silentAfter}
			w, err := Want(s, "app", SilentNodes(s, sinceKeepalive)...)
			d := cmp.Diff(tt.want, w.Secondaries[1])
			require.NoError(t, err)
			require.Empty(t, d)
			s.Cluster.Settings.CitusSecondaries = false
			w, err = Want(s, "app")
			require.NoError(t, err, "switched off")
			require.Nil(t, w.Secondaries, "switched off")
		})
	}
}

// TestApplyGrace checks that an unavailable standby keeps its row during the grace period, and no longer.
func TestApplyGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		absences := Absences{}
		rows := []Row{row(2, 1, "w1"), secondary(4, 1, "w1b")}
		applyGrace := func(s Availability) Availability {
			t.Helper()
			w := Wanted{Database: "app", Secondaries: map[fsm.GroupID][]Secondary{1: {standby("w1b", s)}}}
			got := absences.ApplyGrace(w, rows, time.Now()).Secondaries[1][0].Availability
			if w.Secondaries[1][0].Availability != s {
				t.Error("the caller's list was changed")
			}
			return got
		}
		steps := []struct {
			after    time.Duration
			is, want Availability
		}{
			{0, Serving, Serving},
			{0, Unavailable, Uncertain},
			{graceTime - time.Second, Unavailable, Uncertain},
			{0, Uncertain, Uncertain}, // The grace period keeps running.
			{time.Second, Unavailable, Unavailable},
			{time.Second, Uncertain, Uncertain},
			{0, Unavailable, Unavailable},
			{0, Serving, Serving}, // The grace period is reset.
			{0, Unavailable, Uncertain},
			{graceTime, Unavailable, Unavailable},
		}
		for i, s := range steps {
			time.Sleep(s.after)
			if got := applyGrace(s.is); got != s.want {
				t.Errorf("step %d: availability %d, want %d", i, got, s.want)
			}
		}
		rows = rows[:1]
		if got := applyGrace(Unavailable); got != Unavailable {
			t.Error("a standby without a row got a grace period")
		}
	})
}
