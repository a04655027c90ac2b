package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/full"
)

const noHost = -1

// TestHostLossIsPredicted asks the Raft leader what would happen if a host failed, and then cuts that host's power.
// Every pair of an absent host and a lost host is tried.
func TestHostLossIsPredicted(t *testing.T) {
	for _, sizes := range full.Limit(t, 1, [][]int{{3}, {2}, {3, 2}}) {
		hosts := sizes[0]
		for absent := noHost; absent < hosts; absent++ {
			for lost := range hosts {
				if lost == absent {
					continue
				}
				t.Run(fmt.Sprintf("%v/without %d/lose %d", sizes, absent, lost), func(t *testing.T) {
					runScenario(t, 0, sizes, func(s *scenario) string { return s.checkPrediction(absent, lost) })
				})
			}
		}
	}
}

// TestHostLossIsPredictedWithAnySettings does the same with random tags and replication settings.
func TestHostLossIsPredictedWithAnySettings(t *testing.T) {
	full.Only(t)
	for seed := range uint64(seedCount(8)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			hosts := 3 + rng.IntN(3)
			absent, lost := rng.IntN(hosts), rng.IntN(hosts)*rng.IntN(2) // The first host is usually the primary.
			if absent == lost {
				absent = noHost
			}
			runScenario(t, seed, []int{hosts}, func(s *scenario) string { return s.checkPrediction(absent, lost) },
				func(w *World) { w.defaultConfig = false })
		})
	}
}

// TestHostLossIsPredictedWhileStandbyCatchesUp loses each host while one standby streams, but is minutes behind.
func TestHostLossIsPredictedWhileStandbyCatchesUp(t *testing.T) {
	for lost := range 3 {
		t.Run(fmt.Sprint("lose ", lost), func(t *testing.T) {
			runScenario(t, 0, []int{3}, func(s *scenario) string {
				// A simulated record is small, so the lag that counts as far behind must be small too.
				limit := fsm.GroupSet{Values: map[string]string{"maximum_lag_on_syncnode": fmt.Sprint(500 * lsnStep)}}
				if err := s.w.setGroup(s.ctx, s.primary, limit); err != nil {
					return err.Error()
				}
				defer s.leaveBehind(s.otherStandby())()
				return s.checkPrediction(noHost, lost)
			})
		})
	}
}

// leaveBehind throttles a standby, and writes WAL that the standby needs five minutes to receive.
func (s *scenario) leaveBehind(slow *machine) (unthrottle func()) {
	w := s.w
	w.mu.Lock()
	defer w.mu.Unlock()
	slow.walRate = 10
	d := s.primary.server.dir
	for range 3000 {
		w.lastID++
		d.wal = append(d.wal, record{id: w.lastID, tl: d.tl})
	}
	s.primary.server.proc.cond.Broadcast()
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		slow.walRate = 0
	}
}

// checkPrediction switches one member of group 0 off, unless absent is noHost. It then compares the prediction for
// the loss of another member with the outcome.
func (s *scenario) checkPrediction(absent, lost int) string {
	members := s.group0()
	_ = sleep(s.ctx, 15*time.Second) // The voters are chosen meanwhile.
	var repairs []func()
	defer func() {
		for _, repair := range repairs {
			s.w.background.Go(repair)
		}
	}()
	if absent != noHost {
		repairs = append(repairs, s.powerOffUntilRepair(members[absent]))
		_ = sleep(s.ctx, 3*ttl)
	}
	st, isLed := s.w.readLeaderStatus()
	if !isLed {
		return "" // There is no majority already, and so no prediction.
	}
	victim := members[lost]
	forecast := view.ForecastLoss(st, st.State.Nodes[victim.id])
	loss := decide.PredictHostLoss(decide.HostLossView{
		State: st.State, Group: st.State.Groups[0], SinceKeepalive: st.SinceKeepalive, Voters: st.Raft.Voters(),
		Lost: victim.id,
	})
	s.w.logf("if %s fails: %s", victim.name, forecast.Text)
	repairs = append(repairs, s.powerOffUntilRepair(victim))
	_ = sleep(s.ctx, ttl+recoveryTime)
	since := time.Now()
	hasWrites := s.eventually(2*time.Second, func() bool { return s.w.group(0).lastAck.After(since) })
	_, primary := s.w.lease(0)
	switch {
	case hasWrites != forecast.MayStop && !loss.IsUncertain:
		return fmt.Sprintf("the prediction was %q, but whether clients commit is %t", forecast.Text, hasWrites)
	case hasWrites && !slices.Contains(loss.Primaries, primary.id):
		return fmt.Sprintf("the prediction was %q, but the primary is %s", forecast.Text, primary.name)
	}
	return ""
}

// readLeaderStatus returns the part of the Raft leader's status that predictions use, and whether there is a leader.
func (w *World) readLeaderStatus() (view.Status, bool) {
	w.mu.Lock()
	i := slices.IndexFunc(w.machines, func(m *machine) bool { return m.isRunning() && m.agent.leads.Load() })
	w.mu.Unlock()
	if i < 0 {
		return view.Status{}, false
	}
	p := w.machines[i].agent
	st := view.Status{
		State: p.node.State(), Raft: view.Raft{Leads: true, Suffrage: p.node.Status().Suffrage},
		SinceKeepalive: map[fsm.NodeID]time.Duration{}, Lags: map[fsm.NodeID]lease.Lag{},
	}
	for id, n := range st.State.Nodes {
		last, _ := p.lead.Load().LastKeepalive(st.State.Groups[n.Group].Lease.Holder)
		if lag, isMeasured := last.Lags[id]; isMeasured {
			st.Lags[id] = lag
		}
		if ago, isSeen := p.lead.Load().SinceKeepalive(id); isSeen {
			st.SinceKeepalive[id] = ago
		}
	}
	return st, true
}
