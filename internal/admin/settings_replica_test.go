package admin

import (
	"testing"

	"matriarch/fsm"
)

func TestReplicaSettings(t *testing.T) {
	var s fsm.Settings
	for _, tc := range []struct {
		set     string
		ok      bool
		sources string
		rate    int64
	}{
		{"replica_sources=backup", true, "backup", 0},
		{"replica_sources=basebackup", false, "backup", 0},
		{"replica_sources=auto", true, "", 0},
		{"replica_max_rate=50MB", true, "", 50 << 20},
		{"replica_max_rate=100", false, "", 50 << 20}, // pg_basebackup would refuse these
		{"replica_max_rate=2GB", false, "", 50 << 20},
		{"replica_max_rate=off", true, "", 0},
	} {
		if err := SetSetting(&s, tc.set); (err == nil) != tc.ok || s.ReplicaSources != tc.sources || s.ReplicaMaxRate != tc.rate {
			t.Errorf("%s: %q, %d: %v", tc.set, s.ReplicaSources, s.ReplicaMaxRate, err)
		}
	}
}
