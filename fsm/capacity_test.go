package fsm

import (
	"strings"
	"testing"
)

func TestShortagesAreRefused(t *testing.T) {
	plain := boot
	plain.Settings.Citus = false
	set := func(name, value string) ParametersPut {
		return ParametersPut{Scope: ClusterScope, Parameters: Parameters{Values: map[string]string{name: value}}}
	}
	join := Join{Node: node("c", 0), Token: "t"}
	slot := SlotPut{Slot: Slot{Name: "cdc", Type: Logical, Database: "app", Plugin: "pgoutput"}}
	replica, slots := set("wal_level", "hot_standby"), set("max_replication_slots", "4")
	for name, tc := range map[string]struct {
		commands []Command
		refusal  string
	}{
		"join that fits":  {[]Command{slots, join}, ""},
		"join":            {[]Command{slots, slot, join}, "max_replication_slots = 4"},
		"slot":            {[]Command{set("max_wal_senders", "3"), join, slot}, "max_wal_senders = 3"},
		"lower value":     {[]Command{join, slot, slots}, "at least 5"},
		"logical slot":    {[]Command{replica, slot}, "wal_level"},
		"lower wal_level": {[]Command{slot, replica}, "wal_level"},
		"with a drop": {
			[]Command{slot, ConfigChange{Parameters: []ParametersPut{replica}, SlotDrops: []SlotDrop{{0, "cdc"}}}}, "",
		},
	} {
		s, _ := applyAll(t, NewState(), plain, Join{Node: node("b", 0), Token: "t"})
		_, res := applyAll(t, s, tc.commands...)
		if res.OK != (tc.refusal == "") || !strings.Contains(res.Reason, tc.refusal) {
			t.Errorf("%s: %+v, want %q", name, res, tc.refusal)
		}
	}
}
