package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/full"
)

// TestMajorUpgradeWithCrashes injects one fault in each phase of the upgrade of two groups. All servers must end on one
// version, with every acknowledged write. The invariants of the state forbid a lease during the conversion.
func TestMajorUpgradeWithCrashes(t *testing.T) {
	faults := []struct {
		name   string
		inject func(*scenario)
	}{
		{"primary's agent", func(s *scenario) { s.crashAgent(s.primary) }},
		{"primary's host", func(s *scenario) { s.powerCut(s.primary, 15*time.Second) }},
		{"leader's host", func(s *scenario) { s.powerCut(s.w.leader(), 15*time.Second) }},
		{"standby's host", func(s *scenario) { s.powerCut(s.candidate, 15*time.Second) }},
		{"primary's network", func(s *scenario) { s.later(15*time.Second, s.disconnect(s.primary)) }},
	}
	phases := []fsm.UpgradePhase{fsm.UpgradePreparing, fsm.UpgradeStopping, fsm.UpgradeConverting, fsm.UpgradeAnalyzing}
	for seed, fault := range full.Limit(t, 2, faults) {
		for _, phase := range phases {
			t.Run(fmt.Sprint(fault.name, " while ", phase), func(t *testing.T) {
				runScenario(t, uint64(seed), []int{3, 2}, func(s *scenario) string {
					return s.upgradeWithFault(phase, fault.inject)
				})
			})
		}
	}
}

func (s *scenario) upgradeWithFault(phase fsm.UpgradePhase, inject func(*scenario)) string {
	if why := s.assignRoles(); why != "" {
		return why
	}
	submit := func(c fsm.Command) {
		ctx, cancel := context.WithTimeout(s.ctx, 2*time.Second)
		defer cancel()
		if l := s.w.leader(); l != nil && l.agent != nil {
			_, _ = l.agent.node.Submit(ctx, c)
		}
	}
	submit(fsm.UpgradeBegin{ID: "u", To: 17})
	u, isInjected := fsm.MajorUpgrade{Phase: fsm.UpgradePreparing}, false
	for end := time.Now().Add(time.Minute); u.IsRunning() && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		u = s.w.latestState().Cluster.Upgrade
		if u.Phase == phase && !isInjected {
			isInjected = true
			time.Sleep(s.w.randDuration(0, 200*time.Millisecond))
			inject(s)
		}
		for id, part := range u.Groups { // This loop stands in for the nodes' job that runs initdb.
			if u.Phase == fsm.UpgradePreparing && part.Completed == "" {
				target := fsm.NewCluster{SystemID: fmt.Sprint("upgraded", id)}
				submit(fsm.UpgradeAdvance{ID: u.ID, Phase: u.Phase, Group: id, Target: target})
			}
		}
	}
	if u.IsRunning() || !isInjected {
		return fmt.Sprintf("the upgrade is stuck, or has missed the phase: %+v", u)
	}
	s.pending.Wait()
	if why := s.w.converge(2, 2*time.Minute); why != "" {
		return why
	}
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	for _, m := range s.w.machines {
		isUpgraded := m.server.dir.systemID == fmt.Sprint("upgraded", m.group)
		if isUpgraded == (u.Phase == fsm.UpgradeAborted) {
			return fmt.Sprintf("%s has the data %s, but the upgrade is %s", m.name, m.server.dir.systemID, u.Phase)
		}
	}
	return ""
}
