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
			failed: []fsm.NodeID{"b"}, edit: func(_ *fsm.Node, g *fsm.Group) { g.Former.AwaitsFirstStandby = false },
			wantB: clone, wantC: relink,
		},
		"b still replays": {
			edit: func(b *fsm.Node, g *fsm.Group) {
				g.Former.Shutdown = &fsm.CleanShutdown{LSN: 500}
				b.Report = fsm.Report{Role: fsm.RoleStandby, Replay: 400}
			},
			wantB: relink, wantC: relink,
		},
		"b still replays, and c has failed": {
			failed: []fsm.NodeID{"c"}, reported: []fsm.NodeID{"c"}, wantB: relink,
			edit: func(b *fsm.Node, g *fsm.Group) {
				g.Former.Shutdown = &fsm.CleanShutdown{LSN: 500}
				b.Report = fsm.Report{Role: fsm.RoleStandby, Replay: 400}
			},
		},
		"b has no data": {
			edit: func(b *fsm.Node, _ *fsm.Group) { b.Report.State = fsm.StateCloning }, wantB: relink, wantC: relink,
		},
		"the disk of b hangs": {
			edit:  func(b *fsm.Node, _ *fsm.Group) { b.Report.Conditions.Add(fsm.FaultDiskHangs.With(false)) },
			wantC: relink,
		},
		"c has been faster": {edit: func(_ *fsm.Node, g *fsm.Group) { g.Former.ClaimedBy = "c" }, wantC: relink},
		"a removed node has been faster": {
			edit: func(_ *fsm.Node, g *fsm.Group) { g.Former.ClaimedBy = "x" }, wantB: relink,
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := standby(group(upgraded), notRunning)
			b, g := v.State.Nodes["b"], v.State.Groups[0]
			g.Former.AwaitsFirstStandby, g.Former.MayRelink, g.LastHolder = true, true, "a"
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

// TestLastOldCopyIsNotRelinked lets c decide after b has given up its old data, and has failed in any way.
func TestLastOldCopyIsNotRelinked(t *testing.T) {
	for name, report := range map[string]fsm.Report{
		"does not start":    {Conditions: fsm.Conditions{fsm.StartFails.With()}},
		"action fails":      {Conditions: fsm.Conditions{fsm.ActionFailed.With("no room")}},
		"cannot connect":    {Conditions: fsm.Conditions{fsm.UpgradeStalled.With()}},
		"needs an operator": {RuleClass: ClassNeedsOperator},
		"is damaged":        {RuleClass: ClassDamagedData},
		"is silent":         {},
	} {
		v := standby(group(upgraded), notRunning, group(func(g *fsm.Group) {
			g.Former.AwaitsFirstStandby, g.Former.MayRelink, g.Former.ClaimedBy = true, true, "b"
		}))
		v.Self, v.State.Cluster.Upgrade.OneCopy = "c", true
		v.State.Nodes["b"] = fsm.Node{ID: "b", Report: report}
		if name == "is silent" {
			v.Unreachable = []fsm.NodeID{"b"}
		}
		require.Equal(t, Clone{"a", ep(1)}, Node(v).Action, name)
		require.False(t, MayDeleteSupersededData(v.State, v.State.Groups[0], "c"), name)
	}
}

// beforeFirstCommit makes a and b a pair whose upgrade is final, and whose primary has not accepted clients yet.
func beforeFirstCommit(v *View) {
	delete(v.State.Nodes, "c")
	v.State.Cluster.ActiveProtocol = fsm.Protocol
	v.State.Cluster.Upgrade = fsm.MajorUpgrade{
		MaxPause: time.Minute, Phase: fsm.UpgradeAnalyzing, Groups: map[fsm.GroupID]fsm.Conversion{0: {Node: "a"}},
	}
	group(func(g *fsm.Group) {
		g.Former.AwaitsFirstStandby, g.Former.MayRelink = true, true
		g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")}}
	})(v)
}

func TestPairWaitsForRelinkButNotForClone(t *testing.T) {
	reports := func(r fsm.Report) func(*View) {
		return func(v *View) { v.State.Nodes["b"] = fsm.Node{ID: "b", Report: r} }
	}
	has := func(c fsm.Condition) func(*View) { return reports(fsm.Report{Conditions: fsm.Conditions{c}}) }
	for name, tc := range map[string]struct {
		edit      func(*View)
		wantsWait bool
	}{
		"relinks":       {reports(fsm.Report{State: fsm.StateUpgrading}), true},
		"has reported":  {group(func(g *fsm.Group) { g.Former.AwaitsFirstStandby = false }), true},
		"needs a clone": {has(fsm.RelinkFailed.With("a file is missing")), false},
		"has no data":   {reports(fsm.Report{RuleClass: ClassNoData}), false},
		"stands still":  {has(fsm.UpgradeStalled.With()), false},
		"is down":       {func(v *View) { v.PG.Senders[0].IsNodeMissing = true }, false},
		"is too slow":   {func(v *View) { v.PG.Senders[0].MissingFor = 30 * time.Second }, false},
		"strict=false":  {group(func(g *fsm.Group) { g.StrictOff = true }), false},
	} {
		v := primary(beforeFirstCommit, func(v *View) {
			v.PG.Senders = []Sender{{Node: "b", MissingFor: 20 * time.Second}}
		}, tc.edit)
		_, _, isRemoved := nodeFacts(v).nextSyncChange()
		require.Equal(t, tc.wantsWait, !isRemoved, name)
	}

	v := standby(beforeFirstCommit, group(upgraded), notRunning)
	leader := GroupFacts{State: v.State, Group: v.State.Groups[0]}
	require.Equal(t, fsm.NewSyncSet(1, "b"), leader.initialSyncSetOf("a", nil))
	require.Equal(t, Relink{ep(1)}, Node(v).Action)
	v.FailedRelinkEpoch = ep(1)
	require.Nil(t, Node(v).Action)
}

func TestRelinkBeginsBeforeFirstPromotion(t *testing.T) {
	v := standby(beforeFirstCommit, group(upgraded), notRunning)
	promoted := v.State.Groups[0]
	g, converted := promoted, fsm.Epoch{Inc: 1, N: 7}
	g.Epoch, g.Lease, g.Grants = converted, fsm.Lease{}, []fsm.Grant{{Epoch: converted, Holder: "a", Timeline: 1}}
	v.State.Groups[0] = g
	require.Equal(t, Relink{converted}, Node(v).Action)

	v.FailedRelinkEpoch = converted
	require.Nil(t, Node(v).Action, "there is only one attempt without a primary")
	v.State.Groups[0] = promoted
	require.Equal(t, Relink{ep(1)}, Node(v).Action)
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
			edit:       func(_ *fsm.Node, g *fsm.Group) { g.Former.AwaitsFirstStandby = false },
			wantClones: []fsm.NodeID{"b", "c"}, wantBackup: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := standby(group(upgraded), notRunning)
			b, g := v.State.Nodes["b"], v.State.Groups[0]
			g.Former.AwaitsFirstStandby, g.LastHolder = true, "a"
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
			if bothMay := mayDelete("b") && mayDelete("c"); bothMay == g.Former.AwaitsFirstStandby {
				t.Errorf("both standbys may delete their old data: %t", bothMay)
			}
			due := BackupsDue(v.State, time.Now(), func(id fsm.NodeID) bool { return slices.Contains(tc.silent, id) })
			if !slices.Equal(clones, tc.wantClones) || (len(due) > 0) != tc.wantBackup {
				t.Errorf("clones %v, backups %v; want %v, %t", clones, due, tc.wantClones, tc.wantBackup)
			}
		})
	}
}
