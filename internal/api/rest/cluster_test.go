package rest

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestClusterBody(t *testing.T) {
	members := getJSON(t, viewtest.Status(viewtest.Coord1), "/cluster").(map[string]any)["members"].([]any)
	var names []string
	rows := map[string]map[string]any{}
	for _, m := range members {
		row := m.(map[string]any)
		names = append(names, row["name"].(string))
		rows[row["name"].(string)] = row
	}
	if !slices.IsSorted(names) || len(names) != 3 {
		t.Errorf("members %v", names)
	}
	want := map[string]any{
		"name": "coord-1", "role": "leader", "state": "running", "api_url": "https://10.0.0.1:8008/patroni",
		"host": "10.0.0.1", "port": 5432.0, "timeline": 2.0, "lsn": "0/3000060",
		"group": 0.0, "epoch": "1.2",
	}
	if diff := cmp.Diff(want, rows["coord-1"]); diff != "" {
		t.Error(diff)
	}
	want = map[string]any{
		"name": "coord-3", "role": "replica", "state": "streaming", "api_url": "https://10.0.0.3:8008/patroni",
		"host": "10.0.0.3", "port": 5432.0, "timeline": 2.0, "group": 0.0,
		"tags":        map[string]any{"nosync": true, "noloadbalance": true, "disk": "hdd"},
		"receive_lsn": "0/2000060", "receive_lag": 16777216.0, "replay_lsn": "0/2000060", "replay_lag": 16777216.0,
		"lsn": "0/2000060", "lag": 16777216.0,
	}
	if diff := cmp.Diff(want, rows["coord-3"]); diff != "" {
		t.Error(diff)
	}
	if got := getJSON(t, viewtest.Status(viewtest.Coord2), "/cluster").(map[string]any)["problems"]; got != nil {
		t.Errorf("a Raft follower reports problems: %v", got)
	}
	if rows["coord-2"]["role"] != "quorum_standby" {
		t.Errorf("coord-2: %v", rows["coord-2"]["role"])
	}
}

func TestFormerPrimaryIsAReplica(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	for id, want := range map[fsm.NodeID]string{viewtest.Coord2: "quorum_standby", viewtest.Coord3: "replica"} {
		require.Equal(t, want, memberView(st, view.Member{ID: id, Role: view.RoleFormerPrimary}).Role)
	}
}
