package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"matriarch/fsm"
)

// Each of these uses of a seed has its own generator, so that the scheduling of goroutines affects only the model's.
const (
	modelStream = iota + 2
	settingsStream
	faultStream
	planStream // The plan of each round adds the round's number.
)

// faultPhase is how long a round injects faults.
const faultPhase = 24 * time.Second

// plannedFault is one step of a plan.
type plannedFault struct {
	at      time.Duration // the time since the start of the round
	kind    string        // a key of faultKinds
	machine int           // an index of World.machines
	role    string        // If a machine has this role, it replaces the planned machine.
	lasting bool          // see nemesis
	seed    uint64        // determines the details, such as the fault's duration
}

// faultKinds has the function that injects each kind of fault. None of the functions blocks.
var faultKinds = map[string]func(*nemesis, *machine){
	"operation":   onGroup((*nemesis).requestOperation),
	"settings":    onGroup((*nemesis).changeSettings),
	"maintenance": onGroup((*nemesis).runMaintenance),
	// An empty value would lose commits if the host failed before the agent noticed, so this one blocks them.
	"sync override": func(_ *nemesis, m *machine) { m.overrideSync(fsm.NewSyncSet(1, "unknown")) },
	"lost Raft log": (*nemesis).loseRaftLog,

	"lost WAL":             onGroup((*nemesis).loseStandbyWAL),
	"successive primaries": onGroup((*nemesis).failSuccessivePrimaries),
	"stopped clocks":       onGroup((*nemesis).freezePrimaryWithClocks),
	"hung primary":         onGroup((*nemesis).hangPrimaryUntilFailover),
	"shrinking set":        onGroup((*nemesis).shrinkSyncSet),
	"disrupted operation":  onGroup((*nemesis).disruptOperation),

	"killed agent":      (*nemesis).crashAgent,
	"killed sentinel":   (*nemesis).killSentinel,
	"killed PostgreSQL": (*nemesis).killPostgres,
	"frozen agent":      (*nemesis).freezeAgent,
	"frozen sentinel":   (*nemesis).freezeSentinel,
	"frozen PostgreSQL": (*nemesis).freezePostgres,
	"frozen machine":    (*nemesis).freezeMachine,
	"partition":         (*nemesis).partition,
	"hung WAL disk":     (*nemesis).hangWALDisk,
	"hung Raft disk":    (*nemesis).hangRaftDisk,
	"stalled Raft log":  (*nemesis).stallRaftApply,
	"slow link":         func(n *nemesis, m *machine) { n.slowLink(m, n.randomMachine()) },
	"power cut": func(n *nemesis, m *machine) {
		n.powerCut(m, n.randDuration(100*time.Millisecond, 15*time.Second))
	},
	"blackout": func(n *nemesis, _ *machine) {
		for _, m := range n.w.machines {
			n.powerCut(m, n.randDuration(100*time.Millisecond, 8*time.Second))
		}
	},
}

func onGroup(inject func(*nemesis, fsm.GroupID)) func(*nemesis, *machine) {
	return func(n *nemesis, m *machine) { n.pending.Go(func() { inject(n, m.group) }) }
}

type weightedKind struct {
	kind   string
	weight int
}

// extraFaults accompany another fault. Each weight is a probability in percent.
var extraFaults = []weightedKind{
	{"operation", 25}, {"settings", 8}, {"sync override", 4}, {"maintenance", 6}, {"lost Raft log", 8},
}

// listMainFaults returns each kind of fault as often as its weight says.
func (w *World) listMainFaults() (kinds []string) {
	weights := []weightedKind{
		{"lost WAL", 30},
		{"successive primaries", 24},
		{"shrinking set", 20},
		{"disrupted operation", 24},
		{"killed agent", 12},
		{"killed sentinel", 6},
		{"killed PostgreSQL", 12},
		{"power cut", 15},
		{"blackout", 2},
		{"frozen agent", 8},
		{"frozen sentinel", 7},
		{"frozen PostgreSQL", 6},
		{"frozen machine", 8},
		{"partition", 20},
		{"slow link", 2},
		{"hung WAL disk", 6},
		{"hung Raft disk", 2},
		{"stalled Raft log", 2},
	}
	if w.clocksMayStop {
		weights = append(weights, weightedKind{"stopped clocks", 40})
	}
	if w.frequentDiskHangs {
		weights = append(weights, weightedKind{"hung primary", 32}, weightedKind{"hung WAL disk", 12})
	}
	for _, x := range weights {
		for range x.weight {
			kinds = append(kinds, x.kind)
		}
	}
	return kinds
}

// planFaults returns the faults of a round, which depend only on the seed.
func (w *World) planFaults(round uint64) (plan []plannedFault) {
	rng, kinds := rand.New(rand.NewPCG(w.seed, planStream+round)), w.listMainFaults()
	roles := []string{"any", "any", "any", "primary", "primary", "leader"}
	gap := func() time.Duration { return drawDuration(rng, 200*time.Millisecond, 5*time.Second) }
	for at := gap(); at < faultPhase; at += gap() {
		fault := plannedFault{
			at: at, machine: rng.IntN(len(w.machines)), role: roles[rng.IntN(len(roles))], lasting: rng.IntN(2) == 0,
		}
		add := func(kind string) {
			fault.kind = kind
			fault.seed = rng.Uint64()
			plan = append(plan, fault)
		}
		for _, extra := range extraFaults {
			if rng.IntN(100) < extra.weight {
				add(extra.kind)
			}
		}
		add(kinds[rng.IntN(len(kinds))])
	}
	return plan
}

// run injects the faults of a plan, and then waits until all are repaired.
func (n *nemesis) run(plan []plannedFault) {
	ctx, cancel := context.WithTimeout(n.ctx, faultPhase)
	defer cancel()
	n.ctx = ctx
	n.setPromotionRefusalRate(0.05)
	began := time.Now()
	for _, fault := range plan {
		if sleep(ctx, fault.at-time.Since(began)) != nil || n.w.firstViolation() != "" {
			break
		}
		n.w.logf("PLAN %+v", fault)
		injector := *n
		injector.rng = rand.New(rand.NewPCG(fault.seed, faultStream))
		injector.lasting = fault.lasting
		faultKinds[fault.kind](&injector, n.w.findTarget(fault))
	}
	<-ctx.Done()
	n.pending.Wait()
	for _, m := range n.w.machines { // A request for maintenance mode may have taken effect late.
		n.endMaintenance(m.group)
	}
	n.setPromotionRefusalRate(0)
	n.w.net.HealAll()
	n.w.net.SetDefaultDelay(500*time.Microsecond, time.Millisecond)
	n.w.logf("all faults repaired")
}

// findTarget returns the machine that a fault hits.
func (w *World) findTarget(fault plannedFault) *machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	planned := w.machines[fault.machine]
	for _, m := range w.machines {
		isPrimary := m.server.proc != nil && m.server.proc.primary && m.group == planned.group
		isLeader := m.agent != nil && m.agent.leads.Load()
		if fault.role == "primary" && isPrimary || fault.role == "leader" && isLeader {
			return m
		}
	}
	return planned
}
