package decide

import (
	"testing"
	"time"

	"matriarch/fsm"
)

func TestPauseAfterAbort(t *testing.T) {
	before, after := fsm.Epoch{Inc: 1, N: 1}, fsm.Epoch{Inc: 1, N: 2}
	group := func(lease fsm.Lease, current, opened fsm.Epoch) fsm.Group {
		return fsm.Group{Lease: lease, Epoch: current, Sync: fsm.SyncState{Confirmed: opened}}
	}
	former, other := fsm.Lease{Holder: "a"}, fsm.Lease{Holder: "c"}
	for _, c := range []struct {
		name      string
		group     fsm.Group
		pausedFor time.Duration
		want      PauseStep
	}{
		{"the primary has never stopped", group(former, before, before), 0, CancelPause},
		{"its lease is revoked", group(fsm.Lease{Holder: "a", Revoked: true}, before, before), 0, KeepPause},
		{"no lease", group(fsm.Lease{}, before, before), MaxPause, KeepPause},
		{"no lease at the limit", group(fsm.Lease{}, before, before), MaxPause + 1, CancelPause},
		{"elected, but not open", group(other, after, before), 0, KeepPause},
		{"another member is open", group(other, after, after), 0, ResumePause},
		{"the former primary is open again", group(former, after, after), 0, ResumePause},
		{"the candidate opened and failed", group(fsm.Lease{Holder: "b", Revoked: true}, after, after), 0, KeepPause},
	} {
		if got := PauseAfterAbort(c.group, before, c.pausedFor); got != c.want {
			t.Errorf("%s: got step %d, want %d", c.name, got, c.want)
		}
	}
}
