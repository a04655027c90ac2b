package fsm

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	beginMaintenance  = MaintenanceSet{Group: 0, On: true, For: time.Hour, By: UserAuthor("anna")}
	inMaintenance     = seq(withSyncSet, beginMaintenance)
	maintenanceEnding = seq(inMaintenance, MaintenanceSet{Group: 0, By: UserAuthor("anna")})
)

// TestMaintenanceKeepsTheLease checks that the state machine refuses every command that would end the primary's lease
// or begin another lease.
func TestMaintenanceKeepsTheLease(t *testing.T) {
	for _, tc := range []struct {
		name  string
		setup []Command
	}{{"during maintenance", inMaintenance}, {"while it ends", maintenanceEnding}} {
		for _, c := range []Command{
			Expire{0, ep(1)},
			Release{Group: 0, Epoch: ep(1)},
			releasedAt(1, 2),
			Revoke{Group: 0, Epoch: ep(1)},
			Revoke{Group: 0, Epoch: ep(1), Early: true},
			grantTo("b", 1, "c"), requestOp(Switchover, "b"), requestOp(Failover, "b"), requestOp(Restart, ""),
		} {
			before, _ := applyAll(t, NewState(), tc.setup...)
			after, res := applyAll(t, before, c)
			if res.OK || after.Groups[0].Lease != before.Groups[0].Lease {
				t.Errorf("%s: %s was accepted", tc.name, c.Kind())
			}
		}
	}
}

// TestMaintenanceEnds checks that the lease keeps its epoch. Until the next SyncConfirm, only the primary is known to
// have every commit.
func TestMaintenanceEnds(t *testing.T) {
	s, _ := applyAll(t, NewState(), maintenanceEnding...)
	number := s.Groups[0].Maintenance.Number
	lease := s.Groups[0].Lease
	if _, res := applyAll(t, s, MaintenanceOver{Group: 0, Number: number + 1}); res.OK {
		t.Error("the end of another maintenance was accepted")
	}
	over, res := applyAll(t, s, MaintenanceOver{Group: 0, Number: number, Instance: lease.Instance})
	g := over.Groups[0]
	require.True(t, res.OK, res)
	require.Nil(t, g.Maintenance, g)
	require.Equal(t, lease, g.Lease)
	require.True(t, g.IsOpen(), g)
	if !g.Sync.Sets[0].Equal(SyncSet{}) || !g.Sync.Target().Equal(NewSyncSet(1, "b", "c")) {
		t.Errorf("synchronous sets: %+v", g.Sync.Sets)
	}
	booted, _ := applyAll(t, s, MaintenanceOver{Group: 0, Number: number, Instance: "new"})
	if l := booted.Groups[0].Lease; l.Instance != "new" || l.Epoch != lease.Epoch {
		t.Errorf("the lease is %+v", l)
	}
}

// TestMaintenanceCanBeExtended checks that starting maintenance again postpones its expected end, and keeps its author.
func TestMaintenanceCanBeExtended(t *testing.T) {
	s, res := applyAll(t, NewState(),
		seq(inMaintenance, MaintenanceSet{Group: 0, On: true, For: 3 * time.Hour, By: UserAuthor("bert")})...)
	m := s.Groups[0].Maintenance
	before, _ := applyAll(t, NewState(), inMaintenance...)
	require.True(t, res.OK, res)
	require.Equal(t, UserAuthor("anna"), m.By, m)
	require.Equal(t, before.Groups[0].Maintenance.Number, m.Number)
	require.True(t, m.Until.Equal(testTime.Add(3*time.Hour)), m)
}

// TestMaintenanceEndsWithAnotherPrimary checks that the data of the member that the operator names is trusted.
func TestMaintenanceEndsWithAnotherPrimary(t *testing.T) {
	s, res := applyAll(t, NewState(),
		seq(inMaintenance, MaintenanceSet{Group: 0, Primary: "b", By: UserAuthor("anna")})...)
	g := s.Groups[0]
	require.True(t, res.OK, res)
	require.False(t, g.HasHolder(), g)
	require.Nil(t, g.Maintenance)
	require.NotNil(t, g.Op)
	require.EqualValues(t, "b", g.Op.To)
	require.True(t, g.Op.Trust, g)
	_, res = applyAll(t, s, grantTo("b", 1, "c"))
	if !res.OK {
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
		{"no such group", withSyncSet, MaintenanceSet{Group: 7, On: true}, "does not exist"},
		{"ended twice", withSyncSet, MaintenanceSet{Group: 0}, "not in maintenance mode"},
		{"without a primary", leaseExpired, beginMaintenance, "no primary that accepts writes"},
		{
			"in the middle of a switchover",
			seq(withSyncSet, requestOp(Switchover, "b")), beginMaintenance, "in progress",
		},
		{"with a non-member as primary", inMaintenance, MaintenanceSet{Group: 0, Primary: "w"}, "not a member"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, res := applyAll(t, NewState(), seq(tc.setup, tc.cmd)...); res.OK ||
				!strings.Contains(res.Reason, tc.why) {
				t.Errorf("%+v, want %q", res, tc.why)
			}
		})
	}
}

func TestMaintenanceRecordsManualPromotion(t *testing.T) {
	primary, stopped := Report{InMaintenance: true, Role: "primary"}, Report{InMaintenance: true}
	s, _ := applyAll(t, NewState(), seq(withSyncSet, MaintenanceSet{On: true, For: time.Hour},
		Tick{Reports: map[NodeID]Report{"a": primary, "b": primary, "c": stopped}},
		Tick{Reports: map[NodeID]Report{"b": primary}},
		Tick{Reports: map[NodeID]Report{"b": stopped}})...)
	if got := s.Groups[0].Maintenance.PromotedByHand; !slices.Equal(got, []NodeID{"b"}) {
		t.Errorf("promoted manually: %v, want b", got)
	}
	again, _ := applyAll(t, s, MaintenanceSet{}, MaintenanceSet{On: true, For: time.Hour})
	before, after := s.Groups[0].Maintenance, again.Groups[0].Maintenance
	if !after.At.Equal(before.At) || !slices.Equal(after.PromotedByHand, before.PromotedByHand) {
		t.Errorf("a maintenance that begins again while it ends: %+v, was %+v", after, before)
	}
}

func TestEndOfAnotherMaintenanceIsRefused(t *testing.T) {
	s, _ := applyAll(t, NewState(), inMaintenance...)
	number := s.Groups[0].Maintenance.Number
	if _, res := applyAll(t, s, MaintenanceSet{Group: 0, Primary: "b", Number: number + 1}); res.OK {
		t.Error("a command that was checked for another maintenance ended this one")
	}
	if _, res := applyAll(t, s, MaintenanceSet{Group: 0, Primary: "b", Number: number}); !res.OK {
		t.Error(res.Reason)
	}
}
