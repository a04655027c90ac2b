package decide

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
)

// unpromoted makes n the last lease holder, which released the lease without a promotion.
func unpromoted(n fsm.NodeID, syncSet fsm.SyncSet) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Epoch, g.LastHolder = ep(2), n
		g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: n})
		g.Sync.Sets = append(g.Sync.Sets, syncSet)
	})
}

func preferZone(prefer string) func(*GroupView) {
	return func(v *GroupView) {
		v.State.Cluster.Settings.FailoverZone = prefer
		for id, z := range map[fsm.NodeID]string{"a": "z1", "b": "z2", "c": "z1"} {
			n := v.State.Nodes[id]
			n.Zone = z
			v.State.Nodes[id] = n
		}
	}
}

func acceptingLoss(to fsm.NodeID) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Op = &fsm.Operation{ID: "o", Kind: fsm.Failover, To: to, AcceptLoss: true, By: fsm.UserAuthor("me")}
	})
}

func TestElectionWinner(t *testing.T) {
	late := func(v *GroupView) { v.RecruitingFor = AliveWithin }
	// Commits waited for both standbys, so any one member has all of them.
	bothSync := syncSet(2, "b", "c")
	newest := func(v *GroupView) { v.State.Cluster.Settings.CheckTimeline = true }
	behind := Recruit{Node: "b", Timeline: 1, LSN: 90} // b never followed the last primary.
	async := func(v *GroupView) {
		v.Group.Mode, v.Group.Sync.Sets, v.RecruitingFor = fsm.Off, []fsm.SyncSet{{}}, time.Hour
	}
	delayed := func(v *GroupView) {
		n := v.State.Nodes["b"]
		n.Report.Delay = "1h"
		v.State.Nodes["b"] = n
	}
	strict := edit(func(g *fsm.Group) { g.Strict, g.SyncCount = true, 2 })
	notPromotedB := unpromoted("b", fsm.NewSyncSet(1, "c"))
	for _, tc := range []struct {
		name    string
		view    GroupView
		want    fsm.NodeID // want is empty if no member is elected yet.
		syncSet string
		reason  string
	}{
		{
			"a delayed standby is avoided",
			election(recruits(rec("b", 201), rec("c", 200)), bothSync, delayed), "c", "0 []", "",
		},
		{
			"a delayed standby is avoided in an asynchronous group",
			election(equalStandbys, async, delayed), "c", "0 []", "",
		},
		{
			"a delayed standby wins if only it may have a commit",
			election(recruits(rec("b", 201), rec("c", 200)), delayed), "b", "1 [c]", "",
		},
		{"same zone", election(equalStandbys, preferZone(ZoneSame)), "c", "1 [b]", ""},
		{"other zone", election(equalStandbys, preferZone(ZoneOther)), "b", "1 [c]", ""},
		{"no preference", election(equalStandbys, preferZone("")), "b", "1 [c]", ""},
		{
			"position before zone",
			election(recruits(rec("b", 201), rec("c", 200)), preferZone(ZoneSame)), "b", "1 [c]", "",
		},
		{
			"priority before zone",
			election(equalStandbys, preferZone(ZoneSame), tag("b", func(t *fsm.Tags) { t.FailoverPriority = 2 })), "b",
			"1 [c]", "",
		},
		{"another member wins after a failed promotion", election(equalStandbys, notPromotedB), "c", "1 [b]", ""},
		{
			"a member with less WAL wins if it has every commit",
			election(recruits(rec("a", 200), rec("b", 201), rec("c", 200)), bothSync,
				unpromoted("b", fsm.NewSyncSet(2, "a", "c"))),
			"a", "1 [c]", "",
		},
		{
			"a member that may be missing a commit never wins",
			election(recruits(rec("b", 201), rec("c", 200)), notPromotedB), "b", "1 [c]", "",
		},
		{
			"a member tagged nofailover never wins",
			election(equalStandbys, notPromotedB, tag("c", noFailover)), "b", "1 [c]", "",
		},
		{"loss not accepted", election(recruits(rec("c", 100)), late, manualFailover("c", false)), "", "", ""},
		{"loss accepted", election(recruits(rec("c", 100)), late, acceptingLoss("c")), "c", "0 []", "accepts the loss"},
		{
			"loss is not accepted before the others had time to answer",
			election(recruits(rec("c", 100)), acceptingLoss("c")), "", "", "",
		},
		{
			"loss accepted although another member has more WAL",
			election(recruits(rec("b", 200), rec("c", 100)), late, acceptingLoss("c")), "c", "0 []", "accepts the loss",
		},
		{
			"loss accepted but nothing is lost",
			election(equalStandbys, late, acceptingLoss("c")), "c", "1 [b]", "best candidate; 2 members",
		},
		{
			"accepting loss does not admit an unrelated history",
			election(recruits(Recruit{Node: "c", Timeline: 2, Lineage: ep(0), LSN: 100}), late, acceptingLoss("c")), "",
			"", "",
		},
		{"the candidate has not answered", election(recruits(rec("b", 200)), late, acceptingLoss("c")), "", "", ""},
		{
			"loss accepted reports the number of bytes",
			election(recruits(rec("c", 100)), late, acceptingLoss("c"), func(v *GroupView) { v.LastReportedLSN = 160 }),
			"c", "0 []", "60 bytes of WAL that n-a",
		},
		{"an older timeline, asynchronous", election(recruits(behind), async), "b", "0 []", ""},
		{
			"check_timeline rejects an older timeline",
			election(recruits(behind), async, newest), "", "", "n-b: it is still on timeline",
		},
		{
			"check_timeline elects the other member",
			election(recruits(behind, rec("c", 100)), async, newest), "c", "0 []", "",
		},
		{"check_timeline with all members on the newest timeline", election(equalStandbys, newest), "b", "1 [c]", ""},
		{"one of two required standbys is a quorum", election(recruits(rec("c", 200)), bothSync), "c", "0 []", ""},
		{
			"strict mode includes absent standbys",
			election(recruits(rec("c", 200)), bothSync, strict), "c", "2 [a b]", "",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := Cluster(tc.view)
			g, ok := p.Action.(GrantLease)
			switch {
			case ok != (tc.want != "") || g.To.Node != tc.want:
				t.Fatalf("%s elects %q, want %q: %s", p.Rule, g.To.Node, tc.want, p.Reason.String())
			case ok && formatSyncSet(g.SyncSet) != tc.syncSet:
				t.Errorf("synchronous set is %s, want %s", formatSyncSet(g.SyncSet), tc.syncSet)
			case !strings.Contains(p.Reason.String(), tc.reason):
				t.Errorf("%q does not contain %q", p.Reason.String(), tc.reason)
			}
		})
	}
}
