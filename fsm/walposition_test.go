package fsm

import "testing"

func TestFlushPositionNeverMovesBack(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	grant, _ := s.Groups[0].LastGrant()
	at := func(lsn LSN) WALPosition { return WALPosition{grant.Timeline, grant.Epoch, lsn} }
	for _, step := range []struct {
		name           string
		reported, want WALPosition
	}{
		{"the first report", at(500), at(500)},
		{"a later position", at(600), at(600)},
		{"a restarted server reports nothing", WALPosition{}, at(600)},
		{"a restored disk reports less", at(550), at(600)},
		{"an earlier timeline", WALPosition{Timeline: grant.Parent, LSN: 900}, at(600)},
		{"a timeline that was created manually", WALPosition{grant.Timeline + 1, grant.Epoch, 900}, at(600)},
	} {
		s, _ = applyAll(t, s, Tick{Reports: map[NodeID]Report{"b": {Flushed: step.reported}}})
		if got := s.Nodes["b"].Report.Flushed; got != step.want {
			t.Errorf("%s: the state has %+v, want %+v", step.name, got, step.want)
		}
	}
}
