package fsm

import (
	"slices"
	"testing"
)

func TestOnlyTheLastPrimaryContinuesItsTimeline(t *testing.T) {
	adopt := func(id NodeID, tl Timeline, from Epoch) GrantCmd {
		c := grantTo(id, 1)
		c.Adopt, c.From = tl, from
		return c
	}
	acceptLoss := OperationPut{Operation: Operation{ID: "op", Kind: Failover, To: "a", AcceptLoss: true}}
	for name, tc := range map[string]struct {
		commands []Command
		want     bool
	}{
		"the last primary":     {[]Command{adopt("a", 2, ep(1))}, true},
		"another member":       {[]Command{adopt("b", 2, ep(1))}, false},
		"another timeline":     {[]Command{adopt("a", 3, ep(1))}, false},
		"another history":      {[]Command{adopt("a", 2, Epoch{})}, false},
		"an unknown past":      {[]Command{Recovered{2}, adopt("a", 2, ep(1))}, false},
		"an accepted loss":     {[]Command{acceptLoss, adopt("a", 2, ep(1))}, false},
		"an ordinary election": {[]Command{grantTo("a", 1)}, false},
	} {
		s, _ := play(t, NewState(), append(slices.Clip(quorate), Expire{0, ep(1)})...)
		s, res := play(t, s, tc.commands...)
		if last, _ := s.Groups[0].LastGrant(); !res.OK || last.ContinuesTimeline != tc.want {
			t.Errorf("%s: %+v, %+v", name, res, last)
		}
	}
}
