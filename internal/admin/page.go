package admin

import (
	"strconv"

	"matriarch/fsm"
)

// Policy lists a group's settings as keys and values that SetPolicy takes.
func Policy(g fsm.Group) [][2]string {
	onCrash := "failover"
	if g.Stay {
		onCrash = "stay"
	}
	return [][2]string{
		{"mode", string(g.Mode)},
		{"strict", strconv.FormatBool(g.Strict)},
		{"synchronous_node_count", strconv.Itoa(g.Confirmers())},
		{"maximum_lag_on_syncnode", FormatBytes(g.SyncLag)},
		{"automatic_failover", strconv.FormatBool(!g.Paused)},
		{"early_failover", strconv.FormatBool(!g.NoEarly)},
		{"failover_on_sick", strconv.FormatBool(!g.NoSick)},
		{"failsafe", strconv.FormatBool(g.Failsafe)},
		{"on_crash", onCrash},
	}
}

// keyed names the settings that a command changes, so that the state can keep who changed each.
func keyed(s *fsm.State, c fsm.SettingsPut) fsm.SettingsPut {
	c.Keys = nil
	for _, x := range ClusterSettings() {
		if s != nil && c.By != "" && x.Get(s.Cluster.Settings) != x.Get(c.Settings) {
			c.Keys = append(c.Keys, x.Key)
		}
	}
	return c
}
