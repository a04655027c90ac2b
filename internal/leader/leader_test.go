package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

type silentFor struct {
	Leadership
	ago time.Duration
}

func (s silentFor) SinceKeepalive(fsm.NodeID) (time.Duration, bool) { return s.ago, true }

func TestIdleGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open := fsm.Group{
			Epoch: epoch(1), Lease: fsm.Lease{Holder: "a", Epoch: epoch(1)}, Sync: fsm.SyncState{Confirmed: epoch(1)},
		}
		released, revoked, planned := open, open, open
		released.Lease.Holder, revoked.Lease.Revoked, planned.Op = "", true, &fsm.Operation{}
		for _, c := range []struct {
			name            string
			group           fsm.Group
			silent, decided time.Duration
			want            bool
		}{
			{"a keepalive is a little late", open, decide.ProbeAfter, 0, true},
			{"silent", open, decide.RevokeAfter, 0, false},
			{"the last decision is old", open, 0, time.Second, false},
			{"released", released, 0, 0, false},
			{"revoked", revoked, 0, 0, false},
			{"an operation begins", planned, 0, 0, false},
		} {
			leader := &term{leadership: silentFor{ago: c.silent}}
			last := Decision{Rule: "C220", Class: decide.ClassHeld, At: time.Now().Add(-c.decided)}
			if got := leader.isIdle(c.group, last); got != c.want {
				t.Errorf("%s: isIdle returned %v", c.name, got)
			}
		}
	})
}
