package fsm

import (
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	begin      = MaintenanceSet{Group: 0, On: true, For: time.Hour, By: UserAuthor("anna")}
	maintained = seq(quorate, begin)
	ending     = seq(maintained, MaintenanceSet{Group: 0, By: UserAuthor("anna")})
)

// TestMaintenanceKeepsTheLease: whatever would end the primary's lease, or begin another, is refused by the log itself.
func TestMaintenanceKeepsTheLease(t *testing.T) {
	for _, tc := range []struct {
		name  string
		setup []Command
	}{{"during maintenance", maintained}, {"while it ends", ending}} {
		for _, c := range []Command{
			Expire{0, ep(1)},
			Release{Group: 0, Epoch: ep(1)},
			releasedAt(1, 2),
			Revoke{Group: 0, Epoch: ep(1)},
			Revoke{Group: 0, Epoch: ep(1), Early: true},
			grantTo("b", 1, "c"), ask(Switchover, "b"), ask(Failover, "b"), ask(Restart, ""),
		} {
			before, _ := play(t, NewState(), tc.setup...)
			after, res := play(t, before, c)
			if res.OK || after.Groups[0].Lease != before.Groups[0].Lease {
				t.Errorf("%s: %s was taken", tc.name, c.Kind())
			}
		}
	}
}

// TestMaintenanceEnds: the lease stays with its epoch, and until the next barrier only its holder proves anything.
func TestMaintenanceEnds(t *testing.T) {
	s, _ := play(t, NewState(), ending...)
	number := s.Groups[0].Maintenance.Number
	lease := s.Groups[0].Lease
	if _, res := play(t, s, MaintenanceOver{Group: 0, Number: number + 1}); res.OK {
		t.Error("the end of another maintenance was taken")
	}
	over, res := play(t, s, MaintenanceOver{Group: 0, Number: number, Instance: lease.Instance})
	g := over.Groups[0]
	if !res.OK || g.Maintenance != nil || g.Lease != lease || !g.IsOpen() {
		t.Fatalf("%+v, %+v", res, g)
	}
	if !g.Sync.Sets[0].Equal(SyncSet{}) || !g.Sync.Target().Equal(NewSyncSet(1, "b", "c")) {
		t.Errorf("pairs in force: %+v", g.Sync.Sets)
	}
	booted, _ := play(t, s, MaintenanceOver{Group: 0, Number: number, Instance: "new"})
	if l := booted.Groups[0].Lease; l.Instance != "new" || l.Epoch != lease.Epoch {
		t.Errorf("the lease is %+v", l)
	}
}

// TestMaintenanceGetsLonger: a second begin moves the time at which it counts as forgotten.
func TestMaintenanceGetsLonger(t *testing.T) {
	s, res := play(t, NewState(), seq(maintained, MaintenanceSet{Group: 0, On: true, For: 3 * time.Hour, By: UserAuthor("bert")})...)
	m := s.Groups[0].Maintenance
	before, _ := play(t, NewState(), maintained...)
	if !res.OK || m.By != UserAuthor("anna") || m.Number != before.Groups[0].Maintenance.Number || !m.Until.Equal(epochZero.Add(3*time.Hour)) {
		t.Errorf("%+v, %+v", res, m)
	}
}

// TestMaintenanceEndsWithAnotherPrimary: a person vouches for it, so that its data is trusted.
func TestMaintenanceEndsWithAnotherPrimary(t *testing.T) {
	s, res := play(t, NewState(), seq(maintained, MaintenanceSet{Group: 0, Primary: "b", By: UserAuthor("anna")})...)
	g := s.Groups[0]
	if !res.OK || g.HasHolder() || g.Maintenance != nil || g.Op == nil || g.Op.To != "b" || !g.Op.Trust {
		t.Fatalf("%+v, %+v", res, g)
	}
	if _, res = play(t, s, grantTo("b", 1, "c")); !res.OK {
		t.Error(res.Reason)
	}
}

func TestMaintenanceRefusals(t *testing.T) {
	for _, tc := range []struct {
		name  string
		setup []Command
		cmd   MaintenanceSet
		why   string
	}{
		{"no such group", quorate, MaintenanceSet{Group: 7, On: true}, "does not exist"},
		{"ended twice", quorate, MaintenanceSet{Group: 0}, "not in maintenance mode"},
		{"without a primary", freed, begin, "no primary that accepts writes"},
		{"in the middle of a switchover", seq(quorate, ask(Switchover, "b")), begin, "in progress"},
		{"for a stranger", maintained, MaintenanceSet{Group: 0, Primary: "w"}, "not a member"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, res := play(t, NewState(), seq(tc.setup, tc.cmd)...); res.OK || !strings.Contains(res.Reason, tc.why) {
				t.Errorf("%+v, want %q", res, tc.why)
			}
		})
	}
}

func TestMaintenanceRemembersPromotionByHand(t *testing.T) {
	primary, stopped := Report{InMaintenance: true, Role: "primary"}, Report{InMaintenance: true}
	s, _ := play(t, NewState(), append(slices.Clip(quorate), MaintenanceSet{On: true, For: time.Hour},
		Tick{Reports: map[NodeID]Report{"a": primary, "b": primary, "c": stopped}},
		Tick{Reports: map[NodeID]Report{"b": primary}},
		Tick{Reports: map[NodeID]Report{"b": stopped}})...)
	if got := s.Groups[0].Maintenance.PromotedByHand; !slices.Equal(got, []NodeID{"b"}) {
		t.Errorf("promoted by hand: %v, want b", got)
	}
	again, _ := play(t, s, MaintenanceSet{}, MaintenanceSet{On: true, For: time.Hour})
	before, after := s.Groups[0].Maintenance, again.Groups[0].Maintenance
	if !after.At.Equal(before.At) || !slices.Equal(after.PromotedByHand, before.PromotedByHand) {
		t.Errorf("a maintenance that begins again while it ends: %+v, was %+v", after, before)
	}
}

func TestEndOfAnotherMaintenanceIsRefused(t *testing.T) {
	s, _ := play(t, NewState(), maintained...)
	number := s.Groups[0].Maintenance.Number
	if _, res := play(t, s, MaintenanceSet{Group: 0, Primary: "b", Number: number + 1}); res.OK {
		t.Error("a command that was checked for another maintenance ended this one")
	}
	if _, res := play(t, s, MaintenanceSet{Group: 0, Primary: "b", Number: number}); !res.OK {
		t.Error(res.Reason)
	}
}
