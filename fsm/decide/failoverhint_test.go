package decide

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
)

func TestFailoverHintPassesOverNoSurvivor(t *testing.T) {
	type edits = []func(*GroupView)
	b, c := rec("b", 200), rec("c", 150)
	blocked := b
	blocked.PromotionObstacle = fsm.CannotPromote.With("no watchdog", false, false)
	earlier := Recruit{Node: "c", Timeline: 1, LSN: 900}
	noFailover := tag("b", func(t *fsm.Tags) { t.NoFailover = true })
	ineligible := edit(func(g *fsm.Group) { g.Eligible = []fsm.NodeID{"a", "c"} })
	for _, tc := range []struct {
		name      string
		edits     edits
		candidate string
		warns     bool
	}{
		{"nofailover is ahead", edits{recruits(c, b), noFailover}, "n-b", false},
		{"nofailover has the later timeline", edits{recruits(earlier, b), noFailover}, "n-b", false},
		{"a member with an obstacle is ahead", edits{recruits(c, blocked)}, "n-b", false},
		{"a member that may not hold the lease is ahead", edits{recruits(c, b), ineligible}, "n-c", true},
		{"a live member has not answered", edits{recruits(c)}, "n-c", true},
	} {
		for flag, isRecovered := range map[string]bool{"--trust": true, "--accept-data-loss": false} {
			t.Run(tc.name+flag, func(t *testing.T) {
				v := election(tc.edits...)
				v.Group.Sync.Unknown, v.RecruitingFor = isRecovered, time.Hour
				v.SinceKeepalive = map[fsm.NodeID]time.Duration{"a": time.Hour, "b": 0, "c": 0}
				got := wording.Describe(Cluster(v).Reason)
				if !strings.Contains(got, "--candidate "+tc.candidate+" "+flag) ||
					strings.Contains(got, "n-b is reachable and may have commits") != tc.warns ||
					strings.Contains(got, "n-a is reachable") || strings.Contains(got, "n-c is reachable") {
					t.Errorf("got %q; want the candidate %s, and a warning of n-b: %t", got, tc.candidate, tc.warns)
				}
			})
		}
	}
	t.Run("the ranking breaks a tie", func(t *testing.T) {
		v := election(recruits(b, rec("c", 200)), noFailover)
		v.Group.Sync.Unknown, v.RecruitingFor = true, time.Hour
		if got := wording.Describe(Cluster(v).Reason); !strings.Contains(got, "--candidate n-c") {
			t.Errorf("got %q; want the candidate n-c", got)
		}
	})
}
