package fsm

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNewGroupGetsSettingsOfWorkers(t *testing.T) {
	for name, c := range map[string]struct {
		defaultMode Mode
		workers     []SettingValues
		want        SettingValues
	}{
		"no workers": {Off, nil, nil},
		"shared": {
			Off,
			[]SettingValues{{"mode": "on", "on_crash": "stay", "failsafe": "true"}, {"mode": "on", "on_crash": "stay"}},
			SettingValues{"mode": "on", "on_crash": "stay"},
		},
		"different modes":      {Off, []SettingValues{{"mode": "on"}, {"mode": "quorum"}}, nil},
		"asynchronous workers": {Quorum, []SettingValues{{"mode": "off"}}, nil},
		"strict and paused":    {Quorum, []SettingValues{{"strict": "true", AutomaticFailover: "false"}}, nil},
	} {
		s := NewState()
		s.Cluster.Settings.DefaultMode = c.defaultMode
		newGroup := func(id int, values SettingValues) Group {
			g := s.Cluster.Settings.NewGroup(GroupID(id))
			require.NoError(t, (GroupSet{Values: values}).SetValues(&g))
			return g
		}
		s.Groups = map[GroupID]Group{0: newGroup(0, SettingValues{"early_failover": "false"})}
		for i, values := range c.workers {
			s.Groups[GroupID(i+1)] = newGroup(i+1, values)
		}
		got, want := GroupSettings(new(s.newGroupLikeWorkers(9))), GroupSettings(new(newGroup(9, c.want)))
		if !maps.Equal(got.Values(), want.Values()) {
			t.Errorf("%s: got %v, want %v", name, got.Values(), want.Values())
		}
	}
}
