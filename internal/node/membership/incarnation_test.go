package membership

import (
	"testing"

	"matriarch/fsm"
)

func TestMaySupersede(t *testing.T) {
	s := fsm.NewState()
	s.Nodes["member"], s.Nodes["arbiter"] = fsm.Node{Group: 1}, fsm.Node{Group: fsm.NoGroup}
	s.Removed["removed"] = "n3"
	for id, want := range map[fsm.NodeID]bool{"member": true, "arbiter": false, "removed": false, "unknown": false} {
		if _, got := maySupersede(s, id); got != want {
			t.Errorf("%s: got %v, want %v", id, got, want)
		}
	}
}
