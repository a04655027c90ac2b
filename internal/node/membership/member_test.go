package membership

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/node/statedir"
)

func TestTagsSurviveAJoin(t *testing.T) {
	want := fsm.Tags{
		NoSync: true, CloneFrom: true, NoStream: true, ReplicateFrom: "n2", FailoverPriority: 7,
		User: map[string]string{"rack": "b3"},
	}
	got := statedir.TagsFromWire(statedir.TagsToWire(want))
	if !isSameNode(fsm.Node{Tags: got}, fsm.Node{Tags: want}) {
		t.Errorf("%+v, want %+v", got, want)
	}
}
