package admission

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/transport"
)

func TestJoinDuringTakeover(t *testing.T) {
	type request = transport.JoinRequest
	for _, c := range []struct {
		stage   fsm.TakeoverStage
		request request
		want    string
	}{
		{fsm.TakeoverPrepared, request{PatroniScope: "shop"}, ""},
		{fsm.TakeoverPrepared, request{Group: int(fsm.NoGroup)}, ""},
		{fsm.TakeoverPrepared, request{PatroniScope: "blog"}, `cluster "blog"`},
		{fsm.TakeoverPrepared, request{}, "takeover prepare"},
		{fsm.TakeoverAdopting, request{}, "takeover prepare"},
		{fsm.TakeoverStopping, request{PatroniScope: "shop"}, "not preparing"},
		{"", request{PatroniScope: "shop"}, "not preparing"},
		{fsm.TakeoverBegun, request{}, ""},
	} {
		s := fsm.NewState()
		s.Cluster.Takeover = fsm.Takeover{Stage: c.stage, Scope: "shop"}
		err := checkDataDir(s, c.request)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("stage %q, scope %q: got %v, want %q", c.stage, c.request.PatroniScope, err, c.want)
		}
	}
}
