package decide

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestOneStandbyIsRelinkedFirst lets the standbys b and c of the upgraded primary a decide.
func TestOneStandbyIsRelinkedFirst(t *testing.T) {
	relink, clone := Relink{ep(1)}, Clone{"a", ep(1)}
	for name, tc := range map[string]struct {
		failed, reported []fsm.NodeID // the nodes whose relinking has failed, and those whose report says so
		edit             func(b *fsm.Node, g *fsm.Group)
		wantB, wantC     Action
	}{
		"equal standbys":         {wantB: relink},
		"b has not reported yet": {failed: []fsm.NodeID{"b"}},
		"b has failed":           {failed: []fsm.NodeID{"b"}, reported: []fsm.NodeID{"b"}, wantC: relink},
		"both have failed":       {failed: []fsm.NodeID{"b", "c"}, reported: []fsm.NodeID{"b", "c"}, wantB: clone},
		"a standby has followed": {
			failed: []fsm.NodeID{"b"}, edit: func(_ *fsm.Node, g *fsm.Group) { g.Former.AwaitsClone = false },
			wantB: clone, wantC: relink,
		},
		"b does not start": {
			edit: func(b *fsm.Node, _ *fsm.Group) { b.Report.Conditions.Add(fsm.StartFails.With()) }, wantC: clone,
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := standby(group(upgraded), notRunning)
			b, g := v.State.Nodes["b"], v.State.Groups[0]
			g.Former.AwaitsClone, g.Former.MayRelink, g.LastHolder = true, true, "a"
			if tc.edit != nil {
				tc.edit(&b, &g)
			}
			v.State.Nodes["b"], v.State.Groups[0] = b, g
			for _, id := range tc.reported {
				n := v.State.Nodes[id]
				n.Report.Conditions.Add(fsm.RelinkFailed.With("a file is missing"))
				v.State.Nodes[id] = n
			}
			for self, want := range map[fsm.NodeID]Action{"b": tc.wantB, "c": tc.wantC} {
				v.Self, v.FailedRelinkEpoch = self, fsm.Epoch{}
				if slices.Contains(tc.failed, self) {
					v.FailedRelinkEpoch = ep(1)
				}
				require.Equal(t, want, Node(v).Action, self)
			}
		})
	}
}

func TestStandbyReplaysOldWALBeforeItStops(t *testing.T) {
	for name, tc := range map[string]struct {
		pg   Postgres
		want Action
	}{
		"behind":            {Postgres{LSN: 400}, nil},
		"before the record": {Postgres{LSN: 500}, nil},
		"blocked":           {Postgres{LSN: 400, ReplayObstacle: "a query"}, UnblockReplay{}},
		"replayed":          {Postgres{LSN: 600}, StopPG{}},
		"not received":      {Postgres{LSN: 400, ReplayComplete: true}, StopPG{}},
		"delayed":           {Postgres{LSN: 400, Delayed: true, ReplayObstacle: "the delay"}, StopPG{}},
	} {
		v := standby(group(upgraded), group(func(g *fsm.Group) {
			g.Former.MayRelink, g.Former.Shutdown = true, &fsm.CleanShutdown{LSN: 500}
		}))
		v.PG, v.Conf = tc.pg, v.Conf.Detached()
		v.PG.Reachable, v.PG.InRecovery = true, true
		require.Equal(t, tc.want, Node(v).Action, name)
	}
}

// TestOneStandbyIsClonedFirst lets the standbys b and c of the upgraded primary a decide, and the Raft leader too.
func TestOneStandbyIsClonedFirst(t *testing.T) {
	failing := fsm.Conditions{fsm.ActionFailed.With("no room")}
	for name, tc := range map[string]struct {
		edit       func(b *fsm.Node, g *fsm.Group)
		silent     []fsm.NodeID
		wantClones []fsm.NodeID
		wantBackup bool
	}{
		"equal standbys": {edit: func(*fsm.Node, *fsm.Group) {}, wantClones: []fsm.NodeID{"b"}},
		"b has nosync": {
			edit: func(b *fsm.Node, _ *fsm.Group) { b.Tags.NoSync = true }, wantClones: []fsm.NodeID{"c"},
		},
		"b fails": {
			edit: func(b *fsm.Node, _ *fsm.Group) { b.Report.Conditions = failing }, wantClones: []fsm.NodeID{"c"},
		},
		"b does not start": {
			edit:       func(b *fsm.Node, _ *fsm.Group) { b.Report.Conditions.Add(fsm.StartFails.With()) },
			wantClones: []fsm.NodeID{"c"},
		},
		"b is down": {edit: func(*fsm.Node, *fsm.Group) {}, silent: []fsm.NodeID{"b"}, wantClones: []fsm.NodeID{"c"}},
		"no standby makes progress": {
			edit:   func(b *fsm.Node, _ *fsm.Group) { b.Report.Conditions = failing },
			silent: []fsm.NodeID{"c"}, wantClones: []fsm.NodeID{"b", "c"}, wantBackup: true,
		},
		"a standby has followed": {
			edit:       func(_ *fsm.Node, g *fsm.Group) { g.Former.AwaitsClone = false },
			wantClones: []fsm.NodeID{"b", "c"}, wantBackup: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := standby(group(upgraded), notRunning)
			b, g := v.State.Nodes["b"], v.State.Groups[0]
			g.Former.AwaitsClone, g.LastHolder = true, "a"
			tc.edit(&b, &g)
			v.State.Nodes["b"], v.State.Groups[0] = b, g
			v.State.Cluster.Settings.Backups.Tool = fsm.PgBackRest
			v.Unreachable = tc.silent
			var clones []fsm.NodeID
			for _, v.Self = range []fsm.NodeID{"b", "c"} {
				if _, isClone := Node(v).Action.(Clone); isClone {
					clones = append(clones, v.Self)
				}
			}
			v.State.Cluster.Upgrade.OneCopy = true
			mayDelete := func(id fsm.NodeID) bool { return MayDeleteSupersededData(v.State, g, id) }
			if bothMay := mayDelete("b") && mayDelete("c"); bothMay == g.Former.AwaitsClone {
				t.Errorf("both standbys may delete their old data: %t", bothMay)
			}
			due := BackupsDue(v.State, time.Now(), func(id fsm.NodeID) bool { return slices.Contains(tc.silent, id) })
			if !slices.Equal(clones, tc.wantClones) || (len(due) > 0) != tc.wantBackup {
				t.Errorf("clones %v, backups %v; want %v, %t", clones, due, tc.wantClones, tc.wantBackup)
			}
		})
	}
}
