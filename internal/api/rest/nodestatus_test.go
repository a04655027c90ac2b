package rest

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/test/harness/viewtest"
)

func TestPatroniBody(t *testing.T) {
	raft := map[string]any{"leader": "coord-1", "term": 3.0, "state": "leader", "applied": 42.0}
	info := func(name string) map[string]any {
		return map[string]any{"version": "4.1.4", "scope": "0aaaaaaa", "name": name}
	}
	want := map[string]any{
		"state": "running", "role": "primary", "server_version": 150020.0,
		"postmaster_start_time": "2026-03-01 10:00:00.000000+00:00", "xlog": map[string]any{"location": 50331744.0},
		"timeline": 2.0, "replication": []any{map[string]any{
			"application_name": "coord-2", "state": "streaming",
			"sync_state": "quorum", "sync_priority": 1.0, "lag": 0.0,
		}},
		"dcs_last_seen": 1772366400.0, "database_system_identifier": "7300000000000000001", "patroni": info("coord-1"),
		"group": 0.0, "epoch": "1.2", "lease_remaining_ms": 4200.0,
		"rule": "R300 primary", "reason": "writable under epoch 1.2, 4.2s of the lease left", "raft": raft,
	}
	if diff := cmp.Diff(want, getJSON(t, viewtest.Status(viewtest.Coord1), "/patroni")); diff != "" {
		t.Error(diff)
	}
	raft = map[string]any{"leader": "coord-1", "term": 3.0, "state": "follower", "applied": 42.0}
	want = map[string]any{
		"state": "running", "role": "replica", "server_version": 150020.0,
		"postmaster_start_time": "2026-03-01 10:00:00.000000+00:00",
		"xlog": map[string]any{
			"received_location": 50331744.0, "replayed_location": 50331744.0,
			"paused": false,
		},
		"timeline": 2.0, "replication_state": "streaming", "quorum_standby": true,
		"tags":          map[string]any{"failover_priority": 5.0},
		"dcs_last_seen": 1772366399.0, "database_system_identifier": "7300000000000000001", "patroni": info("coord-2"),
		"group": 0.0, "epoch": "1.2", "lease_remaining_ms": 0.0,
		"rule": "R400 follows", "reason": "streams from the primary, 0 bytes behind", "raft": raft,
	}
	if diff := cmp.Diff(want, getJSON(t, viewtest.Status(viewtest.Coord2), "/patroni")); diff != "" {
		t.Error(diff)
	}
}
