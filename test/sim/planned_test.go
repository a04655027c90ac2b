package sim

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/full"
	"matriarch/test/harness/seeded"
)

// scenario is a healthy cluster with clients, on which a test runs a schedule of faults or operations.
type scenario struct {
	*nemesis
	primary, candidate *machine // the initial primary, and the standby that a switchover would select
	clients            []*client
}

// runScenario creates a scenario in a synctest bubble and runs the schedule. It then checks that the cluster converges,
// accepts writes and has lost no data.
func runScenario(t *testing.T, seed uint64, sizes []int, schedule func(s *scenario) string, set ...func(*World)) {
	replayable.Run(t, func() { simulateScenario(t, seed, sizes, schedule, set) })
}

func simulateScenario(t *testing.T, seed uint64, sizes []int, schedule func(s *scenario) string, set []func(*World)) {
	dir := scratchDir(t)
	seeded.Bubble(t, seed, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		w, err := newWorld(ctx, seed, dir)
		require.NoError(t, err)
		why := func() (why string) {
			defer func() {
				w.stop(cancel)
				if why == "" {
					why = w.firstViolation()
				}
			}()
			w.earlyFailover, w.defaultConfig = seed%2 == 0, true
			for _, f := range set {
				f(w)
			}
			if err := w.createCluster(ctx, sizes); err != nil {
				return err.Error()
			}
			if why := w.converge(len(sizes), 60*time.Second); why != "" {
				return "bootstrap: " + why
			}
			s := &scenario{
				nemesis: newNemesis(ctx, w),
				clients: w.startClients(ctx, len(sizes)),
			}
			_ = sleep(ctx, 3*time.Second)
			p, standbys := s.primaryAndStandbys(0)
			s.primary = p
			if len(standbys) > 0 {
				s.candidate = standbys[0]
			}
			// Raft leadership moves off the primary's host after a while.
			for i := 0; seed%2 == 1 && w.leader() == s.primary && i < 90; i++ {
				_ = sleep(ctx, time.Second)
			}
			if why := schedule(s); why != "" {
				return why
			}
			s.pending.Wait()
			_ = sleep(ctx, 2*time.Second) // A node that was frozen may still lose its lease.
			if why := w.converge(len(sizes), 60*time.Second); why != "" {
				return "the cluster did not converge: " + why
			}
			if why := w.awaitClientSuccess(s.clients); why != "" {
				return why
			}
			return w.checkFinalState()
		}()
		if why != "" || wantsTrace() {
			logTrace(t, w)
		}
		if why != "" {
			t.Errorf("seed %d: %s", seed, why)
		}
	})
}

// checkFinalState checks that group 0 has exactly one primary, and that it has all acknowledged and read values.
func (w *World) checkFinalState() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	writers := 0
	for _, m := range w.machines {
		if p := m.server.proc; p != nil && p.primary && m.group == 0 {
			w.checkHistory(p, "at the end", everyEpoch)
			writers++
		}
	}
	if writers != 1 {
		return fmt.Sprintf("got %d primaries, want 1", writers)
	}
	return w.violation
}

// latestGroup returns group 0 from the newest cluster state.
func (w *World) latestGroup() fsm.Group { return w.latestState().Groups[0] }

func (w *World) leader() *machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.machines {
		if m.agent != nil && m.agent.leads.Load() {
			return m
		}
	}
	return w.machines[0]
}

// awaitOperation waits for the operation to finish and returns it. It returns nil on timeout.
func (s *scenario) awaitOperation(within time.Duration) *fsm.Operation {
	for end := time.Now().Add(within); time.Now().Before(end) && sleep(s.ctx, 20*time.Millisecond) == nil; {
		if g := s.w.latestGroup(); g.Op == nil && g.LastOp != nil {
			return g.LastOp
		}
	}
	return nil
}

// seedCount returns how many seeds a test runs: MATRIARCH_SIM_PHASE_SEEDS if it is set, 1 with -short, and few
// otherwise.
func seedCount(few int) int {
	if n, err := strconv.Atoi(os.Getenv("MATRIARCH_SIM_PHASE_SEEDS")); err == nil {
		return n
	}
	if testing.Short() {
		return 1
	}
	return few
}

func (s *scenario) operation(kind fsm.OperationKind, named bool) fsm.Operation {
	op := fsm.Operation{Kind: kind, By: fsm.UserAuthor("test"), At: time.Now()}
	if kind == fsm.Switchover && named {
		op.To = s.candidate.id
	}
	return op
}

// TestSwitchoverWithoutFaults checks that a switchover or restart causes no client error, and leaves every node in the
// expected role.
func TestSwitchoverWithoutFaults(t *testing.T) {
	for _, kind := range []fsm.OperationKind{fsm.Switchover, fsm.Restart} {
		for _, sizes := range [][]int{{3}, {2, 1}, {3, 2}} {
			for seed := range seedCount(2) {
				t.Run(fmt.Sprintf("%s/%v/%d", kind, sizes, seed), func(t *testing.T) {
					runScenario(t, uint64(seed), sizes, func(s *scenario) string {
						return checkFaultFreeOperation(s, kind, seed%2 == 0)
					})
				})
			}
		}
	}
}

func checkFaultFreeOperation(s *scenario, kind fsm.OperationKind, named bool) string {
	before, copies := clientErrors(s.clients), s.w.countRebuilds()
	if err := s.submit(s.randomMachine(), 0, s.operation(kind, named)); err != nil {
		return "refused: " + err.Error()
	}
	op := s.awaitOperation(30 * time.Second)
	switch {
	case op == nil:
		return "the operation did not finish"
	case !op.Succeeded():
		return "aborted: " + view.EndingText(op.Ending)
	case kind == fsm.Switchover &&
		(op.From != s.primary.id || named && op.To != s.candidate.id || op.To == s.primary.id):
		return fmt.Sprintf("unexpected switchover from %s to %s", op.From, op.To)
	case op.PausedMS == 0 || op.PausedMS > 1500:
		return fmt.Sprintf("clients were paused for %d ms, want 1 to 1500", op.PausedMS)
	}
	if p := s.w.latestGroup().Sync.Target(); p.K == 0 || kind == fsm.Switchover && !p.Has(s.primary.id) {
		return fmt.Sprintf("the synchronous set (%d of %v) is empty or omits the former primary", p.K, p.S)
	}
	// The old primary must be streaming and in the synchronous set.
	if why := s.w.converge(1, 10*time.Second); why != "" {
		return why
	}
	if g := s.w.latestGroup(); g.Lease.Holder != op.To {
		return fmt.Sprintf("the primary is %s, not %s", g.Lease.Holder, op.To)
	}
	if why := s.w.awaitClientSuccess(s.clients); why != "" {
		return why
	}
	if now := s.w.countRebuilds(); now > copies {
		return "a data directory was rewound or cloned"
	}
	if now := clientErrors(s.clients); len(now) > len(before) {
		return fmt.Sprintf("clients saw errors: %v", now[len(before):])
	}
	return ""
}

// TestAbortedSwitchoverKeepsClientsWaiting checks that clients see no error if the candidate of a switchover or restart
// fails after the primary was ordered to stop.
func TestAbortedSwitchoverKeepsClientsWaiting(t *testing.T) {
	for _, kind := range []fsm.OperationKind{fsm.Switchover, fsm.Restart} {
		for seed := range seedCount(2) {
			t.Run(fmt.Sprintf("%s/%d", kind, seed), func(t *testing.T) {
				// With an odd seed, the primary is not the Raft leader.
				runScenario(t, uint64(2*seed+1), []int{3}, func(s *scenario) string {
					// The pause would end with the Raft leader, so the leader must be the other standby.
					_, standbys := s.primaryAndStandbys(0)
					s.candidate = standbys[0]
					if why := s.makeLeader(standbys[1]); why != "" {
						return why
					}
					victim, phase := s.candidate, fsm.Demote
					if kind == fsm.Restart {
						victim, phase = s.primary, fsm.Promote
					}
					before := clientErrors(s.clients)
					fail := func(s *scenario) { s.powerCut(victim, 10*time.Second) }
					if why := s.injectAtPhase(s.operation(kind, true), phase, 0, fail); why != "" {
						return why
					}
					if s.w.latestGroup().LastOp.Succeeded() {
						return "the operation succeeded without its candidate"
					}
					if why := s.w.awaitClientSuccess(s.clients); why != "" {
						return why
					}
					if now := clientErrors(s.clients); len(now) > len(before) {
						return fmt.Sprintf("clients saw errors: %v", now[len(before):])
					}
					return ""
				})
			})
		}
	}
}

func (w *World) countRebuilds() (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.machines {
		n += m.server.rebuildCount
	}
	return n
}

func clientErrors(clients []*client) (all []string) {
	clients[0].w.mu.Lock()
	defer clients[0].w.mu.Unlock()
	for _, c := range clients {
		all = append(all, c.failures...)
	}
	slices.Sort(all)
	return all
}

// phaseFaults are the faults of TestSwitchoverPhases. Each is repaired after a while.
var phaseFaults = []struct {
	name   string
	inject func(s *scenario)
}{
	{"old primary's machine", func(s *scenario) { s.powerCut(s.primary, s.randomOutage()) }},
	{"old primary's agent", func(s *scenario) { s.crashAgent(s.primary) }},
	{"old primary's sentinel", func(s *scenario) { s.killSentinel(s.primary) }},
	{"old primary's postmaster", func(s *scenario) { s.killPostgres(s.primary) }},
	{"candidate's machine", func(s *scenario) { s.powerCut(s.candidate, s.randomOutage()) }},
	{"candidate's postmaster", func(s *scenario) { s.killPostgres(s.candidate) }},
	{"candidate's agent", func(s *scenario) { s.crashAgent(s.candidate) }},
	{"leader's agent", func(s *scenario) { s.crashAgent(s.w.leader()) }},
	{"leader's machine", func(s *scenario) { s.powerCut(s.w.leader(), s.randomOutage()) }},
	{"network of old primary", func(s *scenario) { s.cutOff(s.primary) }},
	{"network of candidate", func(s *scenario) { s.cutOff(s.candidate) }},
	{"stream to candidate lags", func(s *scenario) { s.delayReplication(s.primary, s.candidate) }},
	{"candidate frozen", func(s *scenario) { s.freezeMachine(s.candidate) }},
	{"old primary frozen", func(s *scenario) { s.freezeMachine(s.primary) }},
}

// TestSwitchoverPhases injects a fault when an operation enters a phase, or shortly afterwards. By default, each pair
// of fault and phase runs once, with one kind of operation and one cluster layout. In `make test-full`, all
// combinations run with two seeds. MATRIARCH_SIM_PHASE_SEEDS does the same with more seeds.
func TestSwitchoverPhases(t *testing.T) {
	type variant struct {
		kind  fsm.OperationKind
		sizes []int
		seed  uint64
	}
	var variants []variant
	for _, kind := range []fsm.OperationKind{fsm.Switchover, fsm.Restart} {
		for _, sizes := range [][]int{{3}, {2, 1}} {
			for seed := range uint64(max(seedCount(0), 2)) {
				variants = append(variants, variant{kind, sizes, seed})
			}
		}
	}
	next := 0
	for _, phase := range []fsm.OperationPhase{fsm.Check, fsm.Pause, fsm.Demote, fsm.Promote, fsm.Resume} {
		for _, fault := range phaseFaults {
			selected := variants
			if os.Getenv("MATRIARCH_SIM_PHASE_SEEDS") == "" && !full.Enabled() {
				selected, next = []variant{variants[next%len(variants)]}, next+1
			}
			for _, p := range selected {
				t.Run(fmt.Sprintf("%s/%v/%s/%s/%d", p.kind, p.sizes, phase, fault.name, p.seed), func(t *testing.T) {
					runScenario(t, p.seed, p.sizes, func(s *scenario) string {
						wait := time.Duration(0)
						if p.seed > 0 {
							wait = s.w.randDuration(0, 400*time.Millisecond)
						}
						return s.injectAtPhase(s.operation(p.kind, true), phase, wait, fault.inject)
					})
				})
			}
		}
	}
}

func (s *scenario) injectAtPhase(
	op fsm.Operation, phase fsm.OperationPhase, wait time.Duration, inject func(s *scenario),
) string {
	w, hit := s.w, s.onPhase(0, phase)
	s.pending.Go(func() {
		select {
		case <-hit:
			_ = sleep(s.ctx, wait)
			inject(s)
		case <-s.ctx.Done():
		}
	})
	if err := s.submit(s.primary, 0, op); err != nil {
		return "refused: " + err.Error()
	}
	select {
	case <-hit:
	case <-time.After(20 * time.Second):
		return "the operation never reached phase " + string(phase)
	}
	done := s.awaitOperation(40 * time.Second)
	if done == nil || done.Outcome == "" {
		return fmt.Sprintf("the operation did not finish: %+v", done)
	}
	w.logf("outcome %s: %s", done.Outcome, view.EndingText(done.Ending))
	return ""
}
