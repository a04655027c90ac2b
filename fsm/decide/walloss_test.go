package decide

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
)

// reportedFlush sets the highest flush position that a member has reported on timeline 2.
func reportedFlush(id fsm.NodeID, lsn fsm.LSN) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		n.Report.Flushed = fsm.WALPosition{Timeline: 2, Epoch: ep(1), LSN: lsn}
		v.State.Nodes[id] = n
	}
}

func TestMemberThatLostWALDoesNotCountForQuorum(t *testing.T) {
	withExtent := func(r Recruit, partial, expected fsm.LSN) Recruit {
		r.Extent = fsm.WALExtent{Partial: partial, PageSize: 128, Expected: expected}
		return r
	}
	type edits = []func(*GroupView)
	damaged, partial := withExtent(rec("b", 200), 0, 300), withExtent(rec("b", 200), 256, 256)
	a, b, c := rec("a", 300), rec("b", 200), rec("c", 150)
	stalled := damaged
	stalled.Extent.Unreplayed = 300
	releasedAlone := unpromoted("b", fsm.SyncSet{})
	forked := edit(func(g *fsm.Group) {
		g.Epoch = ep(2)
		g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 200})
	})
	namedAtEnd := func(isCompared bool) func(*GroupView) {
		return edit(func(g *fsm.Group) {
			g.Sync.Unknown = true
			g.Op = &fsm.Operation{ID: "o", Kind: fsm.Failover, To: "b", Trust: true, WALCompared: isCompared}
		})
	}
	for _, tc := range []struct {
		name   string
		edits  edits
		winner fsm.NodeID
		reason string
	}{
		{"damaged WAL", edits{recruits(damaged, c)}, "", "n-b: its WAL is damaged or missing"},
		{"a suspended startup process", edits{recruits(stalled, c)}, "", "n-b: its replay stands still at 0/C8"},
		{
			"the hint names the member with the most WAL",
			edits{recruits(damaged, c)},
			"", "--candidate n-b --accept-data-loss",
		},
		{"a damaged last primary", edits{recruits(withExtent(a, 0, 400), c)}, "", "n-a: its WAL is damaged"},
		{
			"a copy of the machine",
			edits{recruits(b, c), reportedFlush("b", 208)},
			"", "data directory is an older copy",
		},
		{"a copy on an earlier timeline", edits{
			recruits(Recruit{Node: "b", Timeline: 1, LSN: 90}, c),
			reportedFlush("b", 120),
		}, "", "data directory is an older copy"},
		{"the last primary returns", edits{recruits(a, damaged, c)}, "a", ""},
		{"the operator accepts the loss", edits{recruits(damaged, c), acceptingLoss("b")}, "b", "accepts the loss"},
		{"named at the end of a maintenance", edits{recruits(b, c), namedAtEnd(true)}, "b", ""},
		{
			"damage found after the end of a maintenance",
			edits{recruits(a, damaged, c), namedAtEnd(true)},
			"",
			"damaged",
		},
		{
			"damage after a maintenance with the loss accepted",
			edits{recruits(a, damaged, c), namedAtEnd(false)},
			"b", "",
		},
		{"damage found after the lease was granted", edits{recruits(damaged, c), releasedAlone}, "", "damaged"},
		{"the last primary returns after that lease", edits{recruits(a, damaged), releasedAlone}, "a", ""},
		{"the holder of that lease is silent", edits{recruits(a, c), releasedAlone}, "", ""},
		{"the reported position is reached", edits{recruits(b, c), reportedFlush("b", 200)}, "b", ""},
		{"a record was received in part", edits{recruits(partial, c), reportedFlush("b", 256)}, "b", ""},
		{"a damaged record only seems partial", edits{recruits(partial, c), reportedFlush("b", 248)}, "", "damaged"},
		{"WAL after a fork was discarded", edits{recruits(b, c), reportedFlush("b", 900), forked}, "b", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := election(tc.edits...)
			v.RecruitingFor = time.Hour
			p := Cluster(v)
			grant, _ := p.Action.(GrantLease)
			reason := p.Reason.String()
			if grant.To.Node != tc.winner || !strings.Contains(reason, tc.reason) {
				t.Errorf("%s elects %q: %s; want %q and %q", p.Rule, grant.To.Node, reason, tc.winner, tc.reason)
			}
		})
	}
}
