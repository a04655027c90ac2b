package sim

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// scenario is a healthy cluster with clients, on which a test runs a schedule of faults or operations.
type scene struct {
	*nemesis
	old, to *machine // the initial primary, and the standby that a switchover would select
	clients []*client
}

// runScenario creates a scenario in a synctest bubble and runs the schedule. It then checks that the cluster converges,
// accepts writes and has lost no data.
func act(t *testing.T, seed uint64, sizes []int, schedule func(s *scene) string, set ...func(*World)) {
	t.Parallel()
	dir := scratch(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		w, err := newWorld(ctx, seed, dir)
		if err != nil {
			t.Fatal(err)
		}
		why := func() (why string) {
			defer func() {
				w.stop(cancel)
				if why == "" {
					why = w.violated()
				}
			}()
			w.early, w.plain = seed%2 == 0, true
			for _, f := range set {
				f(w)
			}
			if err := w.form(ctx, sizes); err != nil {
				return err.Error()
			}
			if why := w.converge(len(sizes), 60*time.Second); why != "" {
				return "bootstrap: " + why
			}
			s := &scene{
				nemesis: &nemesis{w: w, ctx: ctx, busy: map[*machine]string{}},
				clients: w.startClients(ctx, len(sizes)),
			}
			_ = pause(ctx, 3*time.Second)
			p, standbys := s.cast(0)
			s.old, s.to = p, standbys[0]
			// Raft leadership moves off the primary's host after a while.
			for i := 0; seed%2 == 1 && w.leader() == s.old && i < 90; i++ {
				_ = pause(ctx, time.Second)
			}
			if why := schedule(s); why != "" {
				return why
			}
			s.pending.Wait()
			_ = pause(ctx, 2*time.Second) // A node that was frozen may still lose its lease.
			if why := w.converge(len(sizes), 60*time.Second); why != "" {
				return "the cluster did not converge: " + why
			}
			if why := w.writable(s.clients); why != "" {
				return why
			}
			return w.settled()
		}()
		if why != "" || os.Getenv("MATRIARCH_SIM_TRACE") != "" {
			keepTrace(t, w, why)
		}
		if why != "" {
			t.Errorf("seed %d: %s", seed, why)
		}
	})
}

// checkFinalState checks that group 0 has exactly one primary, and that it has all acknowledged and read values.
func (w *World) settled() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	writers := 0
	for _, m := range w.machines {
		if p := m.server.proc; p != nil && p.primary && m.group == 0 {
			w.judgeHistory(p, "at the end", everyEpoch)
			writers++
		}
	}
	if writers != 1 {
		return fmt.Sprintf("got %d primaries, want 1", writers)
	}
	return w.broken
}

// latestGroup returns group 0 from the newest cluster state.
func (w *World) newest() fsm.Group { return w.known().Groups[0] }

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
func (s *scene) over(within time.Duration) *fsm.Operation {
	for end := time.Now().Add(within); time.Now().Before(end) && pause(s.ctx, 20*time.Millisecond) == nil; {
		if g := s.w.newest(); g.Op == nil && g.LastOp != nil {
			return g.LastOp
		}
	}
	return nil
}

// seedCount returns how many seeds a test runs: MATRIARCH_SIM_PHASE_SEEDS if it is set, 1 with -short, and few
// otherwise.
func manySeeds(few int) int {
	if n, err := strconv.Atoi(os.Getenv("MATRIARCH_SIM_PHASE_SEEDS")); err == nil {
		return n
	}
	if testing.Short() {
		return 1
	}
	return few
}

func (s *scene) operation(kind fsm.OperationKind, named bool) fsm.Operation {
	op := fsm.Operation{Kind: kind, By: fsm.UserAuthor("test"), At: time.Now()}
	if kind == fsm.Switchover && named {
		op.To = s.to.id
	}
	return op
}

// TestSwitchoverWithoutFaults checks that a switchover or restart causes no client error, and leaves every node in the
// expected role.
func TestSwitchoverWithoutFaults(t *testing.T) {
	for _, kind := range []fsm.OperationKind{fsm.Switchover, fsm.Restart} {
		for _, sizes := range [][]int{{3}, {2, 1}, {3, 2}} {
			for seed := range manySeeds(2) {
				t.Run(fmt.Sprintf("%s/%v/%d", kind, sizes, seed), func(t *testing.T) {
					act(t, uint64(seed), sizes, func(s *scene) string { return calm(s, kind, seed%2 == 0) })
				})
			}
		}
	}
}

func calm(s *scene, kind fsm.OperationKind, named bool) string {
	before, copies := fails(s.clients), s.w.copies()
	if err := s.submit(s.any(), 0, s.operation(kind, named)); err != nil {
		return "refused: " + err.Error()
	}
	op := s.over(30 * time.Second)
	switch {
	case op == nil:
		return "the operation did not finish"
	case !op.Succeeded():
		return "aborted: " + view.EndingText(op.Ending)
	case kind == fsm.Switchover && (op.From != s.old.id || named && op.To != s.to.id || op.To == s.old.id):
		return fmt.Sprintf("unexpected switchover from %s to %s", op.From, op.To)
	case op.PausedMS == 0 || op.PausedMS > 1500:
		return fmt.Sprintf("clients were paused for %d ms, want 1 to 1500", op.PausedMS)
	}
	if p := s.w.newest().Sync.Target(); p.K == 0 || kind == fsm.Switchover && !p.Has(s.old.id) {
		return fmt.Sprintf("the synchronous set (%d of %v) is empty or omits the former primary", p.K, p.S)
	}
	// The old primary must be streaming and in the synchronous set.
	if why := s.w.converge(1, 10*time.Second); why != "" {
		return why
	}
	if g := s.w.newest(); g.Lease.Holder != op.To {
		return fmt.Sprintf("the primary is %s, not %s", g.Lease.Holder, op.To)
	}
	if why := s.w.writable(s.clients); why != "" {
		return why
	}
	if now := s.w.copies(); now > copies {
		return "a data directory was rewound or cloned"
	}
	if now := fails(s.clients); len(now) > len(before) {
		return fmt.Sprintf("clients saw errors: %v", now[len(before):])
	}
	return ""
}

func (w *World) copies() (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.machines {
		n += m.server.copies
	}
	return n
}

func fails(clients []*client) (all []string) {
	clients[0].w.mu.Lock()
	defer clients[0].w.mu.Unlock()
	for _, c := range clients {
		all = append(all, c.fails...)
	}
	slices.Sort(all)
	return all
}

// phaseFaults are the faults of TestSwitchoverPhases. Each is repaired after a while.
var strikes = []struct {
	name   string
	inject func(s *scene)
}{
	{"old primary's machine", func(s *scene) { s.powerCut(s.old, s.awhile()) }},
	{"old primary's agent", func(s *scene) { s.crashAgent(s.old) }},
	{"old primary's sentinel", func(s *scene) { s.killSentinel(s.old) }},
	{"old primary's postmaster", func(s *scene) { s.killPostgres(s.old) }},
	{"candidate's machine", func(s *scene) { s.powerCut(s.to, s.awhile()) }},
	{"candidate's postmaster", func(s *scene) { s.killPostgres(s.to) }},
	{"candidate's agent", func(s *scene) { s.crashAgent(s.to) }},
	{"leader's agent", func(s *scene) { s.crashAgent(s.w.leader()) }},
	{"leader's machine", func(s *scene) { s.powerCut(s.w.leader(), s.awhile()) }},
	{"network of old primary", func(s *scene) { s.cutOff(s.old) }},
	{"network of candidate", func(s *scene) { s.cutOff(s.to) }},
	{"stream to candidate lags", func(s *scene) { s.laggard(s.old, s.to) }},
	{"candidate frozen", func(s *scene) { s.freezeMachine(s.to) }},
	{"old primary frozen", func(s *scene) { s.freezeMachine(s.old) }},
}

// TestSwitchoverPhases injects a fault when an operation enters a phase, or shortly afterwards. By default, each pair
// of fault and phase runs once, with one kind of operation and one cluster layout. With MATRIARCH_SIM_PHASE_SEEDS, all
// combinations run with that many seeds.
func TestSwitchoverPhases(t *testing.T) {
	type variant struct {
		kind  fsm.OperationKind
		sizes []int
		seed  uint64
	}
	var variants []variant
	for _, kind := range []fsm.OperationKind{fsm.Switchover, fsm.Restart} {
		for _, sizes := range [][]int{{3}, {2, 1}} {
			for seed := range uint64(max(manySeeds(0), 2)) {
				variants = append(variants, variant{kind, sizes, seed})
			}
		}
	}
	next := 0
	for _, phase := range []fsm.OperationPhase{fsm.Check, fsm.Pause, fsm.Demote, fsm.Promote, fsm.Resume} {
		for _, fault := range strikes {
			selected := variants
			if os.Getenv("MATRIARCH_SIM_PHASE_SEEDS") == "" {
				selected, next = []variant{variants[next%len(variants)]}, next+1
			}
			for _, p := range selected {
				t.Run(fmt.Sprintf("%s/%v/%s/%s/%d", p.kind, p.sizes, phase, fault.name, p.seed), func(t *testing.T) {
					act(t, p.seed, p.sizes, func(s *scene) string {
						wait := time.Duration(0)
						if p.seed > 0 {
							wait = s.w.draw(0, 400*time.Millisecond)
						}
						return s.struck(s.operation(p.kind, true), phase, wait, fault.inject)
					})
				})
			}
		}
	}
}

func (s *scene) struck(
	op fsm.Operation, phase fsm.OperationPhase, wait time.Duration, inject func(s *scene),
) string {
	w, hit := s.w, s.onPhase(0, phase)
	s.pending.Go(func() {
		select {
		case <-hit:
			_ = pause(s.ctx, wait)
			inject(s)
		case <-s.ctx.Done():
		}
	})
	if err := s.submit(s.old, 0, op); err != nil {
		return "refused: " + err.Error()
	}
	select {
	case <-hit:
	case <-time.After(20 * time.Second):
		return "the operation never reached phase " + string(phase)
	}
	done := s.over(40 * time.Second)
	if done == nil || done.Outcome == "" {
		return fmt.Sprintf("the operation did not finish: %+v", done)
	}
	w.note("outcome %s: %s", done.Outcome, view.EndingText(done.Ending))
	return ""
}
