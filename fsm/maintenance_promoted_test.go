package fsm

import (
	"slices"
	"testing"
	"time"
)

func TestMaintenanceRemembersPromotionByHand(t *testing.T) {
	primary, stopped := Report{Free: true, Role: "primary"}, Report{Free: true}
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
