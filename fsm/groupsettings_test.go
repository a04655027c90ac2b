package fsm

import (
	"maps"
	"testing"
	"time"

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

func TestNewWorkerBecomesStrictWithItsStandby(t *testing.T) {
	for name, c := range map[string]struct {
		protocol int
		setting  SettingValues // of the new group, before it has a standby
		isStrict bool
	}{
		"inherited":    {protocol: Protocol, isStrict: true},
		"overruled":    {protocol: Protocol, setting: SettingValues{"strict": "false"}},
		"old protocol": {protocol: strictPendingProtocol - 1},
	} {
		s, _ := applyAll(t, NewState(), seq(workerOpened,
			GroupSet{Group: 1, Values: SettingValues{"strict": "true"}}, TokenPut{Token{ID: "t3", Uses: 2}})...)
		s.Cluster.ActiveProtocol = c.protocol
		s, _ = applyAll(t, s, Join{Node: node("x", 2), Token: "t3"}, Claim{2, "x"}, Initialised{2, "x", "sys2", 1},
			GrantLease{Group: 2, Holder: "x", Instance: "i-x", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)},
			Promoted{2, ep(1), 2, 1, 100, false, nil}, SyncConfirm{Group: 2, Epoch: ep(1)},
			GroupSet{Group: 2, Values: c.setting}, Join{Node: node("y", 2), Token: "t3"},
			SyncPropose{Group: 2, Epoch: ep(1), SyncSet: NewSyncSet(1, "y")})
		require.False(t, s.Groups[2].Strict, name)
		s, _ = applyAll(t, s, SyncConfirm{Group: 2, Epoch: ep(1), SyncSet: NewSyncSet(1, "y")})
		require.Equal(t, c.isStrict, s.Groups[2].Strict, name)
	}
}
