package container

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/ops"
)

func TestCheckDatabaseChange(t *testing.T) {
	for _, tc := range []struct {
		env       Environment
		managed   []string
		isRefused bool
	}{
		{Environment{Database: "app"}, nil, false},
		{Environment{Database: "app"}, []string{"shop"}, false},
		{Environment{Database: "shop"}, nil, true},
		{Environment{Database: "shop"}, []string{"app"}, true},
		{Environment{Database: "shop"}, []string{"app", "shop"}, false},
		{Environment{Database: "shop", Settings: []string{"databases=app,shop"}}, nil, false},
	} {
		if err := tc.env.checkDatabaseChange("app", tc.managed); (err != nil) != tc.isRefused {
			t.Errorf("%s with %v in %v: %v", tc.env.Database, tc.env.Settings, tc.managed, err)
		}
	}
}

func TestRefusedSettingsStopOnlyTheFirstPeer(t *testing.T) {
	s := fsm.NewState()
	s.Cluster = fsm.Cluster{ID: "cluster", ActiveProtocol: fsm.Protocol, Settings: fsm.DefaultSettings()}
	for _, tc := range []struct {
		host, setting string
		isRefused     bool
	}{{"a", "postgresql_tls=off", true}, {"b", "postgresql_tls=off", false}, {"a", "postgresql_tls=both", false}} {
		env := Environment{Host: tc.host, Settings: []string{tc.setting}}
		env.Hosts = []string{"a", "b"}
		if err := env.checkSettingsChange(acceptedVariables{Settings: env.Settings}, s); err != nil {
			t.Errorf("unchanged settings were refused: %v", err)
		}
		err := env.checkSettingsChange(acceptedVariables{}, s)
		if ops.IsError[refusedSettingsError](err) != tc.isRefused {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}
