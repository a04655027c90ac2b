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
	ago   time.Duration
	state *fsm.State
}

func (s silentFor) State() *fsm.State { return s.state }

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

// TestIdleLeaderWakesWhenAProbeIsDue checks that the leader skips passes only while no rule can depend on the time.
func TestIdleLeaderWakesWhenAProbeIsDue(t *testing.T) {
	open := fsm.Group{
		Epoch: epoch(1), Lease: fsm.Lease{Holder: "a", Epoch: epoch(1)}, Sync: fsm.SyncState{Confirmed: epoch(1)},
	}
	released, scheduled := open, open
	released.Lease.Holder, scheduled.Scheduled = "", &fsm.Operation{}
	for _, c := range []struct {
		name         string
		group        fsm.Group
		report       fsm.Report
		silent, want time.Duration
	}{
		{"idle", open, fsm.Report{}, 100 * time.Millisecond, decide.ProbeAfter - 100*time.Millisecond},
		{"a keepalive is late", open, fsm.Report{}, decide.ProbeAfter, 0},
		{"released", released, fsm.Report{}, 0, 0},
		{"an operation is scheduled", scheduled, fsm.Report{}, 0, 0},
		{"a past fault", open, fsm.Report{UnhealthyAt: time.Now()}, 0, decide.ProbeAfter},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &fsm.State{
				Groups: map[fsm.GroupID]fsm.Group{0: c.group},
				Nodes:  map[fsm.NodeID]fsm.Node{"a": {ID: "a", Report: c.report}},
			}
			leader := &term{Leader: New(Config{}), leadership: silentFor{ago: c.silent, state: s}}
			leader.decisions.Store(&map[fsm.GroupID]Decision{0: {Class: decide.ClassHeld, At: time.Now()}})
			if got := leader.idleTimeLeft(); got != c.want {
				t.Errorf("%s: the leader may wait for %s, want %s", c.name, got, c.want)
			}
		})
	}
}
