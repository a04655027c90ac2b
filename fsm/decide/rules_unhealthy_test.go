package decide

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

// TestUnhealthyFailoverNeverFlaps: whoever falls sick whenever, a group is taken from sick primaries at most once in the cool-down, only while a
// standby that is well streams synchronously, and never goes to a node that is unhealthy or was in the cool-down.
func TestUnhealthyFailoverNeverFlaps(t *testing.T) {
	handovers := 0
	rapid.Check(t, func(t *rapid.T) {
		w := &ward{lab: newLab(t), now: time.Unix(1e9, 0)}
		sick := map[fsm.NodeID]fsm.ConditionCode{}
		cool := w.s.Cluster.Settings.UnhealthyCooldown
		for range 60 {
			w.now = w.now.Add(time.Duration(rapid.IntRange(1, 240).Draw(t, "seconds")) * time.Second)
			id := rapid.SampledFrom(w.ids).Draw(t, "node")
			switch rapid.IntRange(0, 3).Draw(t, "what") {
			case 0:
				sick[id] = rapid.SampledFrom([]fsm.ConditionCode{fsm.FaultWALHangs, fsm.FaultDiskFull}).Draw(t, "reason")
			case 1:
				delete(sick, id)
			case 2:
				w.streams[id] = id != w.holder()
			default:
				delete(w.streams, id)
			}
			w.settle()
			w.report(sick)
			if !w.group().IsOpen() {
				w.at(fsm.SyncConfirm{Epoch: w.group().Epoch, SyncSet: w.group().Sync.Target()})
			}
			p := Cluster(w.view(nil))
			switch a := p.Action.(type) {
			case RevokeLease:
				w.taken(t, cool, sick, p)
				w.at(fsm.Revoke{Epoch: a.Epoch, Reason: a.Reason, Early: a.Early, Unhealthy: a.Unhealthy})
				w.at(fsm.Release{Epoch: a.Epoch})
				w.elect(t, cool, sick)
				handovers++
			case BeginOperation:
				a.Operation.At = w.now
				if w.bool("refused") {
					w.at(fsm.OperationPut{Operation: a.Operation})
					w.at(fsm.OperationDrop{ID: a.Operation.ID, Reason: fsm.Quote("refused")})
					break
				}
				w.taken(t, cool, sick, p)
				if why := TakeoverObstacle(w.s, w.group(), w.s.Nodes[a.Operation.To], w.view(nil).SinceKeepalive); !why.IsZero() || w.ailedIn(a.Operation.To, cool) {
					t.Fatalf("switches over to %s: %s", a.Operation.To, why)
				}
				w.at(fsm.OperationPut{Operation: a.Operation})
				for _, phase := range [][2]fsm.OperationPhase{{fsm.Check, fsm.Pause}, {fsm.Pause, fsm.Demote}} {
					w.at(fsm.OperationMove{ID: a.Operation.ID, From: phase[0], To: phase[1]})
				}
				w.at(fsm.Release{Epoch: w.group().Epoch})
				w.grantTo(a.Operation.To)
				handovers++
			}
		}
	})
	if handovers == 0 {
		t.Error("no group was ever handed over: nothing was tested")
	}
}

// ward is a group whose nodes fall sick and are cured, under the real state and the real decisions. Its clock is virtual.
type ward struct {
	*lab
	now   time.Time
	moves []time.Time // when it was taken from an unhealthy primary
}
