package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestAutomaticFailoverIsRecorded checks that the state records the last automatic failover, so that every Raft leader
// knows of it.
func TestAutomaticFailoverIsRecorded(t *testing.T) {
	for name, c := range map[string]struct {
		cmds       []Command
		isFailover bool
	}{
		"to another node":  {[]Command{Expire{0, ep(1)}, grantTo("b", 1)}, true},
		"to the same node": {[]Command{Expire{0, ep(1)}, grantTo("a", 1)}, true},
		"early failover":   {[]Command{Revoke{Group: 0, Epoch: ep(1), Early: true}, grantTo("b", 1)}, true},
		"requested":        {[]Command{failoverTo("b", false), Expire{0, ep(1)}, grantTo("b", 1)}, false},
		"clean restart":    {[]Command{Release{Epoch: ep(1), StoppedCleanly: true}, grantTo("a", 1)}, false},
	} {
		s, res := applyAll(t, openGroup(t), c.cmds...)
		if g := s.Groups[0]; !res.OK || g.FailoverAt.Equal(testTime) != c.isFailover {
			t.Errorf("%s: %+v, last failover at %s", name, res, g.FailoverAt)
		}
	}
}

func TestStablePrimaryEndsRepeatedFailovers(t *testing.T) {
	var g Group
	now := testTime
	for i, step := range []struct {
		after time.Duration
		want  int
	}{{0, 0}, {time.Second, 1}, {StablePeriod - 1, 2}, {StablePeriod, 0}, {time.Second, 1}} {
		now = now.Add(step.after)
		g.countFailover(now)
		if g.RepeatedFailovers != step.want {
			t.Errorf("failover %d: %d repetitions, want %d", i, g.RepeatedFailovers, step.want)
		}
	}
}

func TestCleanStopAndColdStartLastUntilNextGrant(t *testing.T) {
	s, res := applyAll(t, openGroup(t), ColdStart{}, Release{Epoch: ep(1), StoppedCleanly: true})
	g := s.Groups[0]
	require.True(t, res.OK, "after the release: %+v", res)
	require.True(t, g.StoppedCleanly, "after the release: %+v", g)
	require.True(t, g.ColdStartAt.Equal(testTime), "after the release: %+v", g)
	s, res = applyAll(t, s, grantTo("a", 1))
	g = s.Groups[0]
	require.True(t, res.OK, "after the grant: %+v", res)
	require.False(t, g.StoppedCleanly, "after the grant: %+v", g)
	require.True(t, g.ColdStartAt.IsZero(), "after the grant: %+v", g)
}

func TestOnlyTheLastPrimaryContinuesItsTimeline(t *testing.T) {
	adopt := func(id NodeID, tl Timeline, from Epoch) GrantLease {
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
		"after a recovery":     {[]Command{Recovered{Incarnation: 2}, adopt("a", 2, ep(1))}, false},
		"an accepted loss":     {[]Command{acceptLoss, adopt("a", 2, ep(1))}, false},
		"an ordinary election": {[]Command{grantTo("a", 1)}, false},
	} {
		s, _ := applyAll(t, NewState(), seq(withSyncSet, Expire{0, ep(1)})...)
		s, res := applyAll(t, s, tc.commands...)
		if last, _ := s.Groups[0].LastGrant(); !res.OK || last.ContinuesTimeline != tc.want {
			t.Errorf("%s: %+v, %+v", name, res, last)
		}
	}
}
