package decide

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

// TestHungPrimaryIsReplaced checks that a hung primary is replaced exactly if a healthy standby can take over,
// whatever faults the members have had before. The new primary is healthy.
func TestHungPrimaryIsReplaced(t *testing.T) {
	handovers := 0
	rapid.Check(t, func(t *rapid.T) {
		w := &healthModel{groupModel: newGroupModel(t), now: time.Unix(1e9, 0)}
		w.applyNow(fsm.GroupSet{Values: fsm.SettingValues{"strict": "false"}}) // The model also empties the set.
		faults := map[fsm.NodeID]fsm.ConditionCode{}
		for range 60 {
			w.now = w.now.Add(time.Duration(rapid.IntRange(15, 240).Draw(t, "seconds")) * time.Second)
			id := rapid.SampledFrom(w.ids).Draw(t, "node")
			switch rapid.IntRange(0, 3).Draw(t, "what") {
			case 0:
				faults[id] = rapid.SampledFrom([]fsm.ConditionCode{fsm.FaultWALHangs, fsm.FaultDiskFull.Code()}).Draw(t,
					"reason")
			case 1:
				delete(faults, id)
			case 2:
				w.streams[id] = id != w.holder()
			default:
				delete(w.streams, id)
			}
			w.convergeSyncSet()
			w.report(faults)
			if !w.group().IsOpen() {
				w.applyNow(fsm.SyncConfirm{Epoch: w.group().Epoch, SyncSet: w.group().Sync.Target()})
			}
			p := Cluster(w.view(nil))
			want := faults[w.holder()] == fsm.FaultWALHangs && w.hasHealthyStandby(faults)
			if want != (p.Rule == "C136") {
				t.Fatalf("rule %s matched with the faults %v", p.Rule, faults)
			}
			switch a := p.Action.(type) {
			case RevokeLease:
				if !want { // The primary is restarted.
					delete(faults, w.holder())
					break
				}
				w.applyNow(fsm.Revoke{Epoch: a.Epoch, Reason: a.Reason, Early: a.Early})
				w.applyNow(fsm.Release{Epoch: a.Epoch})
				w.elect(t, faults)
				handovers++
			case BeginOperation:
				a.Operation.At = w.now
				if w.bool("refused") {
					w.applyNow(fsm.OperationPut{Operation: a.Operation})
					w.applyNow(fsm.OperationDrop{ID: a.Operation.ID, Reason: fsm.Quote("refused")})
					break
				}
				why := SwitchoverObstacle(w.s, w.group(), w.s.Nodes[a.Operation.To], w.view(nil).SinceKeepalive)
				if !why.IsZero() {
					t.Fatalf("switches over to %s: %s", a.Operation.To, why)
				}
				w.applyNow(fsm.OperationPut{Operation: a.Operation})
				for _, phase := range [][2]fsm.OperationPhase{{fsm.Check, fsm.Pause}, {fsm.Pause, fsm.Demote}} {
					w.applyNow(fsm.OperationMove{ID: a.Operation.ID, From: phase[0], To: phase[1]})
				}
				w.applyNow(fsm.Release{Epoch: w.group().Epoch})
				w.grantTo(a.Operation.To)
				handovers++
			}
		}
	})
	if handovers == 0 {
		t.Error("no primary was ever replaced, so nothing was tested")
	}
}

// healthModel models a group whose nodes become unhealthy and recover. It uses the real state machine and rules, and a
// virtual clock.
type healthModel struct {
	*groupModel
	now time.Time
}
