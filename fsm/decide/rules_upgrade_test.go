package decide

import (
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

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
