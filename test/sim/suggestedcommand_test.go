package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/full"
)

// TestSuggestedCommandRestoresPrimary powers off members of a group for a long time. It checks that the group gets a
// primary again, either automatically or through the command that the leader suggests.
func TestSuggestedCommandRestoresPrimary(t *testing.T) {
	seeds := uint64(6)
	if full.Enabled() {
		seeds = 60
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3, 3}, (*scenario).loseMembersAndRecover)
		})
	}
}

var suggestedCommand = regexp.MustCompile(
	`'matriarch failover(?: --group 0)? --candidate (\S+) (--accept-data-loss|--trust)'`)

// loseMembersAndRecover powers off one or two members, possibly including the primary. One standby may lag, or return
// with an older copy of its data directory.
func (s *scenario) loseMembersAndRecover() string {
	const long = 4 * time.Minute
	w, rng := s.w, rand.New(rand.NewPCG(s.w.seed, 0)) //nolint:gosec // replayable on purpose
	members := s.group0()
	behind := members[rng.IntN(len(members))]
	s.setReplicationDelay(s.primary, behind, time.Duration(rng.IntN(3))*time.Second)
	defer s.setReplicationDelay(s.primary, behind, time.Millisecond)
	w.mu.Lock()
	older := behind.server.dir.clone()
	w.mu.Unlock()
	_ = sleep(s.ctx, w.randDuration(time.Second, 3*time.Second))
	restore := behind != s.primary && rng.IntN(2) == 0
	first := rng.IntN(len(members))
	for i := range 1 + rng.IntN(2) {
		if m := members[(first+i)%len(members)]; m != behind || !restore {
			s.powerOffFor(m, long)
		}
	}
	if restore {
		s.powerOffFor(behind, time.Second)
		w.mu.Lock()
		behind.server.dir, behind.server.isOlderCopy = older, true
		w.mu.Unlock()
	}
	before, asked, reason := s.countAcked(), "", ""
	for end := time.Now().Add(long - 30*time.Second); time.Now().Before(end) && sleep(s.ctx, time.Second) == nil; {
		if g := w.latestGroup(); g.IsOpen() && s.countAcked() > before+5 {
			w.logf("writes resumed, command used: %q", asked)
			return ""
		}
		state := w.latestState()
		if state.Nodes[state.Groups[0].Lease.Holder].Report.Conditions.Has(fsm.StandbysAbsent) {
			override := fsm.GroupSet{Values: fsm.SettingValues{"strict": "false"}} // 'status' suggests this.
			_ = w.setGroup(s.ctx, w.leader(), override)                            // The next round repeats a failure.
		}
		reason = s.leaderReason()
		if m := suggestedCommand.FindStringSubmatch(reason); m != nil && asked == "" {
			asked = m[0]
			if why := s.runSuggestedFailover(m[1], m[2] == "--trust"); why != "" {
				return fmt.Sprintf("%s: %s", reason, why)
			}
			before = s.countAcked()
		}
	}
	return fmt.Sprintf("the group has no primary, command used: %q, reason: %s", asked, reason)
}

// leaderReason returns the reason for the leader's latest decision about group 0, or "" if there is no leader.
func (s *scenario) leaderReason() string {
	if p := s.w.leader().agent; p != nil {
		return p.leader.Decisions()[0].Reason
	}
	return ""
}

// runSuggestedFailover submits the failover that the leader suggested.
func (s *scenario) runSuggestedFailover(name string, trust bool) string {
	w := s.w
	w.mu.Lock()
	i := slices.IndexFunc(w.machines, func(m *machine) bool { return m.name == name })
	w.group(0).mayLoseWrites = true
	w.mu.Unlock()
	ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
	defer cancel()
	op := fsm.Operation{
		ID: "suggested failover", Kind: fsm.Failover, To: w.machines[i].id, Trust: trust,
		AcceptLoss: !trust, By: fsm.UserAuthor("ann"),
	}
	res, err := control{w.leader().agent}.Submit(ctx, fsm.OperationPut{Group: 0, Operation: op})
	if err != nil || !res.OK {
		return fmt.Sprintf("refused: %s %v", res.Reason, err)
	}
	return ""
}
