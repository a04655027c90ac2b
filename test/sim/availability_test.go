package sim

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

// awaitWrite waits until group 0 acknowledges a write that was not yet in progress. It waits longer than
// watchAvailability allows, so that it returns the violation that this check has found.
func (s *scenario) awaitWrite() string {
	since := time.Now().Add(100 * time.Millisecond)
	if !s.eventually(time.Minute, func() bool { return s.w.group(0).lastAck.After(since) || s.w.violation != "" }) {
		return "no write was acknowledged"
	}
	return s.w.firstViolation()
}

// awaitWriteOn is awaitWrite, and also checks which machine is the primary.
func (s *scenario) awaitWriteOn(want *machine) string {
	if why := s.awaitWrite(); why != "" {
		return why
	}
	if _, got := s.w.lease(0); got != want {
		return fmt.Sprintf("the primary is %s, want %s", got.name, want.name)
	}
	return ""
}

// runAvailabilityScenario runs a schedule with and without early failover, on a group of three with the default TTL.
func runAvailabilityScenario(t *testing.T, schedule func(*scenario) string) {
	for seed := range uint64(seedCount(2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3}, func(s *scenario) string {
				if why := s.assignRoles(); why != "" {
					return why
				}
				return schedule(s)
			}, withDefaultTTL)
		})
	}
}

func TestHungPrimaryIsReplacedAfterStandbyStalled(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		s.startDiskHang(s.candidate, true)
		_ = sleep(s.ctx, 15*time.Second)
		s.endDiskHang(s.candidate)
		_ = sleep(s.ctx, time.Minute)
		s.startDiskHang(s.primary, false)
		defer s.endDiskHang(s.primary)
		return s.awaitWrite()
	})
}

func TestHungPrimaryIsReplacedWhileStandbyReconnects(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		s.killPostgres(s.candidate)
		s.startDiskHang(s.primary, false) // A restart cannot cure this primary.
		defer s.endDiskHang(s.primary)
		defer s.suspendPostgres(s.primary)()
		return s.awaitWrite()
	})
}

// TestHungPrimaryIsReplacedBeforeItBecomesAsynchronous turns synchronous replication off, as an operator may do when
// commits hang. The primary cannot apply that, so its standbys still have every commit.
func TestHungPrimaryIsReplacedBeforeItBecomesAsynchronous(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		s.startDiskHang(s.primary, false)
		defer s.endDiskHang(s.primary)
		defer s.suspendPostgres(s.primary)()
		if err := s.w.changeParameters(s.ctx, s.primary, 0); err != nil {
			return err.Error()
		}
		_ = sleep(s.ctx, time.Second) // The primary begins to change its configuration, and hangs.
		off := fsm.GroupSet{Values: fsm.SettingValues{"mode": "off"}}
		if err := s.w.setGroup(s.ctx, s.primary, off); err != nil {
			return err.Error()
		}
		return s.awaitWrite()
	})
}

// TestPrimaryOpensWithSlowStandbys delays all WAL between the members, as slow disks or links do, and then ends the
// primary. Its successor must not give up each wait for its standbys before they can answer.
func TestPrimaryOpensWithSlowStandbys(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		strict := fsm.GroupSet{Values: fsm.SettingValues{"strict": "true"}}
		if err := s.w.setGroup(s.ctx, s.primary, strict); err != nil {
			return err.Error()
		}
		for _, from := range s.w.machines {
			for _, to := range s.w.machines {
				s.setReplicationDelay(from, to, 400*time.Millisecond)
				defer s.setReplicationDelay(from, to, time.Millisecond)
			}
		}
		s.killPostgres(s.primary)
		_ = sleep(s.ctx, 3*time.Second) // The old primary's last commits are acknowledged.
		return s.awaitWrite()
	})
}

// TestIrreplaceableHungPrimaryIsRestarted hangs the primary while a lost standby is still synchronous.
func TestIrreplaceableHungPrimaryIsRestarted(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		defer s.disconnect(s.candidate)()
		_ = sleep(s.ctx, time.Second)
		defer s.suspendPostgres(s.primary)()
		return s.awaitWrite()
	})
}

// TestRecoveredPrimaryStays checks that a primary is not replaced for a fault that ended before its election.
func TestRecoveredPrimaryStays(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		if why := s.allowLoneCommits(); why != "" {
			return why
		}
		_, standbys := s.primaryAndStandbys(0)
		for _, m := range standbys {
			s.w.net.Cut(s.primary.pgHost, m.pgHost)
		}
		if why := s.awaitWrite(); why != "" { // Only the primary has this write.
			return why
		}
		s.startDiskHang(s.primary, false)
		_ = sleep(s.ctx, 10*time.Second)
		s.killPostgres(s.primary)
		s.endDiskHang(s.primary)
		s.w.net.HealAll()
		if why := s.awaitWriteOn(s.primary); why != "" {
			return why
		}
		elected, _ := s.w.lease(0)
		if next := s.awaitNextPrimary(0, elected, 20*time.Second); next != nil {
			return "a needless election chose " + next.name
		}
		return ""
	})
}

func TestRefusedPromotionIsTriedAgain(t *testing.T) {
	runScenario(t, 0, []int{2, 1}, func(s *scenario) string {
		if why := s.assignRoles(); why != "" {
			return why
		}
		before, _ := s.w.lease(0)
		s.setPromotionRefusalRate(1)
		defer s.disconnect(s.primary)()
		s.awaitNextPrimary(0, before, time.Minute)
		granted := time.Now()
		if !s.eventually(recoveryTime, func() bool { return s.w.lastFault.After(granted) }) {
			return "no promotion was refused"
		}
		s.setPromotionRefusalRate(0)
		refused, _ := s.w.lease(0)
		if s.awaitNextPrimary(0, refused, recoveryTime) == nil {
			return "the only candidate was not elected again"
		}
		return s.awaitWriteOn(s.candidate)
	})
}

func TestDiskHangsDuringSwitchover(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		demoting := s.onPhase(0, fsm.Demote)
		if err := s.submit(s.candidate, 0, s.operation(fsm.Switchover, true)); err != nil {
			return "refused: " + err.Error()
		}
		<-demoting
		s.startDiskHang(s.primary, false)
		defer s.endDiskHang(s.primary)
		return s.awaitWrite()
	})
}

// TestPrimaryHangsAsRestartBegins hangs the primary while a new agent checks the roles, so that the shutdown cannot
// begin. The extra time for a restart's checkpoint must not delay the failover.
func TestPrimaryHangsAsRestartBegins(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		if why := s.moveLeaderOffPrimary(); why != "" {
			return why
		}
		s.startDiskHang(s.primary, false)
		defer s.endDiskHang(s.primary)
		s.primary.agent.kill()
		s.restart(s.primary)
		_ = sleep(s.ctx, time.Second)
		if err := s.submit(s.candidate, 0, s.operation(fsm.Restart, true)); err != nil {
			return "refused: " + err.Error()
		}
		return s.awaitWrite()
	})
}

func TestDiskHangsDuringLongestBackoff(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		for range 5 {
			s.killPostgres(s.primary)
			if why := cmp.Or(s.awaitWrite(), s.w.converge(1, time.Minute)); why != "" {
				return why
			}
			_, s.primary = s.w.lease(0)
		}
		s.startDiskHang(s.primary, false)
		defer s.endDiskHang(s.primary)
		return s.awaitWrite()
	})
}

// TestReplayBacklogLosesAmongEquals slows the replay of the standby whose name would otherwise decide the election.
func TestReplayBacklogLosesAmongEquals(t *testing.T) {
	runAvailabilityScenario(t, func(s *scenario) string {
		standbys := slices.DeleteFunc(s.group0(), func(m *machine) bool { return m == s.primary })
		for _, m := range standbys {
			if why := s.setTags(m, fsm.Tags{}); why != "" {
				return why
			}
		}
		s.w.mu.Lock()
		standbys[0].server.proc.replaysSlowly = true
		s.w.mu.Unlock()
		_ = sleep(s.ctx, 20*time.Second)
		s.startDiskHang(s.primary, false) // Both standbys receive the same WAL.
		_ = sleep(s.ctx, 200*time.Millisecond)
		s.powerCut(s.primary, 30*time.Second)
		defer s.killPostgres(standbys[0]) // Its next run replays at the normal speed.
		return s.awaitWriteOn(standbys[1])
	})
}

// TestSecondFailureCostsLittleMore fails the next primary as soon as the group has recovered from the first failure. It
// compares the times until the election, because the model's promotions take a random time.
func TestSecondFailureCostsLittleMore(t *testing.T) {
	for name, inject := range map[string]func(*scenario, *machine) (repair func()){
		"power loss":  (*scenario).powerOffUntilRepair,
		"crash":       func(s *scenario, m *machine) func() { s.killPostgres(m); return func() {} },
		"hung server": func(s *scenario, m *machine) func() { return s.suspendPostgres(m) },
		"hung disk": func(s *scenario, m *machine) func() {
			s.startDiskHang(m, false)
			return func() { s.endDiskHang(m) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			runAvailabilityScenario(t, func(s *scenario) string {
				var costs [2]time.Duration
				for i := range costs {
					before, primary := s.w.lease(0)
					began := time.Now()
					repair := inject(s, primary)
					s.awaitNextPrimary(0, before, time.Minute)
					costs[i] = time.Since(began)
					why := s.awaitWrite()
					repair()
					if why != "" {
						return why
					}
					if why := s.w.converge(1, time.Minute); why != "" {
						return why
					}
					if why := s.moveLeaderOffPrimary(); why != "" {
						return why
					}
				}
				t.Logf("seed %d: %v", s.w.seed, costs)
				if costs[1] > costs[0]+3*time.Second {
					return fmt.Sprintf("the first failure cost %s, and the second %s", costs[0], costs[1])
				}
				return ""
			})
		})
	}
}

// moveLeaderOffPrimary ensures that a failure of the primary does not also cause a Raft election.
func (s *scenario) moveLeaderOffPrimary() string {
	if primary, standbys := s.primaryAndStandbys(0); s.w.leader() == primary {
		return s.makeLeader(standbys[0])
	}
	return ""
}

func TestFullDisksCauseNoElectionStorm(t *testing.T) {
	const period = 2 * time.Minute
	for _, x := range []struct {
		name         string
		usage        diskUsage
		maxElections uint64
	}{{"nearly full", diskNearlyFull, 1}, {"full", diskFull, 20}} {
		t.Run(x.name, func(t *testing.T) {
			runAvailabilityScenario(t, func(s *scenario) string {
				before, _ := s.w.lease(0)
				s.setDiskUsage(x.usage)
				_ = sleep(s.ctx, period)
				after, _ := s.w.lease(0)
				s.setDiskUsage(diskHasSpace)
				t.Logf("seed %d: %d elections", s.w.seed, after.N-before.N)
				if elections := after.N - before.N; elections > x.maxElections {
					return fmt.Sprintf("got %d elections in %s, want at most %d", elections, period, x.maxElections)
				}
				return s.awaitWrite()
			})
		})
	}
}

func (s *scenario) setDiskUsage(usage diskUsage) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	for _, m := range s.w.machines {
		m.diskUsage = usage
	}
}

// TestOracleExcusesPrimaryThatOnlyClientsCannotReach checks the exception of the availability rule while some working
// majorities do not include the primary.
func TestOracleExcusesPrimaryThatOnlyClientsCannotReach(t *testing.T) {
	runScenario(t, 0, []int{3}, func(s *scenario) string {
		if why := s.assignRoles(); why != "" {
			return why
		}
		state := s.w.latestState()
		s.w.mu.Lock()
		defer s.w.mu.Unlock()
		for _, m := range s.w.machines {
			g := state.Groups[0]
			g.Lease.Holder = m.id
			s.w.net.Cut(m.pgHost, "c0")
			safe := s.w.findSafePrimary(state, g)
			s.w.net.Heal(m.pgHost, "c0")
			if safe != nil {
				return fmt.Sprintf("the oracle expects %s to replace %s", safe.name, m.name)
			}
		}
		return ""
	})
}
