package sim

import (
	"cmp"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestStandbyMissesRestartOfPrimary restarts a primary while the agent of its only standby is absent. That standby's
// server follows the primary onto the new timeline by itself, and must not be cloned for it.
func TestStandbyMissesRestartOfPrimary(t *testing.T) {
	schedules := map[string]func(*scenario) string{
		"agent is down":               (*scenario).missRestartWithoutAgent,
		"standby restarts too":        (*scenario).missRestartAndRestart,
		"agent misses two restarts":   (*scenario).missTwoRestarts,
		"election request is late":    (*scenario).missRestartWithSuspendedAgent,
		"agent has a part of the log": (*scenario).missRestartWithStaleAgent,
	}
	for name, missRestart := range schedules {
		t.Run(name, func(t *testing.T) {
			runScenario(t, 0, []int{2, 1}, func(s *scenario) string {
				if why := s.assignRoles(); why != "" {
					return why
				}
				rebuilds := s.w.countRebuilds()
				if why := missRestart(s); why != "" {
					return why
				}
				if why := s.w.converge(2, time.Minute); why != "" {
					return why
				}
				if s.w.countRebuilds() != rebuilds {
					return "the standby was rewound or cloned"
				}
				return ""
			})
		})
	}
}

// TestStandbyIsElectedAfterMissedRestart loses the primary's host before the standby's agent returns. No member can
// then confirm the standby's timeline. In strict mode the standby has every acknowledged commit, and must be elected.
func TestStandbyIsElectedAfterMissedRestart(t *testing.T) {
	runScenario(t, 0, []int{2, 1}, func(s *scenario) string {
		strict := fsm.GroupSet{Group: 0, Values: fsm.SettingValues{"strict": "true"}}
		if err := s.w.setGroup(s.ctx, s.primary, strict); err != nil {
			return err.Error()
		}
		if why := s.assignRoles(); why != "" {
			return why
		}
		s.candidate.agent.kill()
		if _, why := s.restartPrimaryUntilFollowed(); why != "" {
			return why
		}
		s.powerOffFor(s.primary, 2*time.Minute)
		s.restart(s.candidate)
		if !s.eventually(time.Minute, func() bool { return s.candidate.server.proc.primary }) {
			return "the standby was not elected"
		}
		return s.w.converge(2, 3*time.Minute)
	})
}

func (s *scenario) missRestartWithoutAgent() string {
	s.candidate.agent.kill()
	_, why := s.restartPrimaryUntilFollowed()
	s.restart(s.candidate)
	return why
}

func (s *scenario) missRestartAndRestart() string {
	s.candidate.agent.kill()
	_, why := s.restartPrimaryUntilFollowed()
	s.killPostgres(s.candidate)
	s.restart(s.candidate)
	return why
}

func (s *scenario) missTwoRestarts() string {
	defer s.suspendAgent(s.candidate)()
	if _, why := s.restartPrimaryUntilFollowed(); why != "" {
		return why
	}
	_, why := s.restartPrimaryUntilFollowed()
	return why
}

// missRestartWithSuspendedAgent lets the request of the finished election disconnect the standby, before its agent
// learns who has created the standby's timeline.
func (s *scenario) missRestartWithSuspendedAgent() string {
	wake := s.suspendAgent(s.candidate)
	_, why := s.restartPrimaryUntilFollowed()
	resumeApply := s.candidate.agent.stallApply()
	defer resumeApply()
	wake()
	return cmp.Or(why, s.awaitDetachedStandby())
}

// missRestartWithStaleAgent lets the standby's agent apply the Raft log only up to the end of the old epoch, so that it
// disconnects the standby.
func (s *scenario) missRestartWithStaleAgent() string {
	standby := s.candidate
	setCut := func(isCut bool) {
		for _, other := range s.w.machines {
			if other != standby {
				s.setLinkCut(standby.host, other.host, isCut)
				s.setLinkCut(other.host, standby.host, isCut)
			}
		}
	}
	setCut(true)
	releaseIndex, why := s.restartPrimaryUntilFollowed()
	_ = sleep(s.ctx, 30*time.Second) // The election's request expires meanwhile.
	standby.agent.stopAt = releaseIndex
	setCut(false)
	defer standby.agent.applyGate.open()
	return cmp.Or(why, s.awaitDetachedStandby())
}

func (s *scenario) awaitDetachedStandby() string {
	if !s.eventually(time.Minute, func() bool { return s.candidate.server.conf.Upstream == "" }) {
		return "the standby was not disconnected"
	}
	return ""
}

// restartPrimaryUntilFollowed kills the primary's server, and waits until the standby has followed it onto a new
// timeline. It returns a Raft index at which the group had no primary.
func (s *scenario) restartPrimaryUntilFollowed() (releaseIndex uint64, why string) {
	timeline := s.primary.agent.node.State().Groups[0].LastPromotion().Timeline
	s.killPostgres(s.primary)
	isReleased := func() bool {
		state := s.primary.agent.node.State()
		releaseIndex = state.Index
		return !state.Groups[0].HasHolder()
	}
	if !s.eventually(time.Minute, isReleased) {
		return 0, "the primary did not release its lease"
	}
	if !s.eventually(time.Minute, func() bool { return s.candidate.server.dir.tl > timeline }) {
		return 0, "the standby did not follow the primary onto a new timeline"
	}
	return releaseIndex, ""
}
