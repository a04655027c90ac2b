package decide

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestFailoverHintPassesOverNoSurvivor(t *testing.T) {
	type edits = []func(*GroupView)
	b, c := rec("b", 200), rec("c", 150)
	blocked := b
	blocked.PromotionObstacle = fsm.CannotPromote.With("no watchdog", false, false)
	earlier := Recruit{Node: "b", Timeline: 1, LSN: 900}
	promotedByHand := Recruit{Node: "b", Timeline: 3, Lineage: c.Lineage, LSN: 140}
	stalled := rec("b", 100)
	stalled.Extent = fsm.WALExtent{Expected: 900, Unreplayed: 900}
	noFailover := tag("b", func(t *fsm.Tags) { t.NoFailover = true })
	reports := func(class fsm.RuleClass) func(*GroupView) {
		return func(v *GroupView) {
			n := v.State.Nodes["b"]
			n.Report.RuleClass = class
			v.State.Nodes["b"] = n
		}
	}
	formerData, noData := reports(ClassFormerData), reports(ClassNoData)
	ineligible := edit(func(g *fsm.Group) { g.Eligible = []fsm.NodeID{"a", "c"} })
	for _, tc := range []struct {
		name      string
		edits     edits
		candidate string
		warns     bool
	}{
		{"nofailover is ahead", edits{recruits(c, b), noFailover, copyFailed("c")}, "n-b", false},
		{"a member was promoted by hand", edits{recruits(c, promotedByHand)}, "n-c", true},
		{"a member cannot replay its WAL", edits{recruits(c, stalled)}, "n-c", true},
		{"a member with an obstacle is ahead", edits{recruits(c, blocked)}, "n-b", false},
		{"a member that may not hold the lease is ahead", edits{recruits(c, b), ineligible}, "n-c", true},
		{"a live member has not answered", edits{recruits(c)}, "n-c", true},
		{"a live member finds no data", edits{recruits(c), noData}, "n-c", true},
		{"a live member has data from before an upgrade", edits{recruits(c), formerData}, "n-c", false},
	} {
		for flag, isRecovered := range map[string]bool{"--trust": true, "--accept-data-loss": false} {
			t.Run(tc.name+flag, func(t *testing.T) {
				v := election(tc.edits...)
				v.Group.Sync.Unknown, v.RecruitingFor = isRecovered, time.Hour
				v.SinceKeepalive = map[fsm.NodeID]time.Duration{"a": time.Hour, "b": 0, "c": 0}
				got := Cluster(v).Reason.String()
				require.Contains(t, got, "--candidate "+tc.candidate+" "+flag, tc.candidate)
				require.Equal(t, tc.warns, strings.Contains(got, "check n-b first"))
				require.NotContains(t, got, "check n-a")
				require.NotContains(t, got, "check n-c")
			})
		}
	}
	for name, other := range map[string]Recruit{"a tie": rec("b", c.LSN), "an earlier timeline": earlier} {
		v := election(recruits(other, c), noFailover)
		v.Group.Sync.Unknown, v.RecruitingFor = true, time.Hour
		if got := Cluster(v).Reason.String(); !strings.Contains(got, "--candidate n-c") {
			t.Errorf("%s: got %q; want the candidate n-c", name, got)
		}
	}
}
