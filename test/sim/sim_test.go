package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/test/harness/seeded"
)

// TestSeeds runs one simulation with random faults for each seed.
func TestSeeds(t *testing.T) {
	for _, seed := range listSeeds(t) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			replayable.Run(t, func() { runSeed(t, seed) })
		})
	}
}

// TestSeedsWithPreemption repeats a tenth of the seeds on the ordinary runtime, which can interrupt a goroutine between
// any two statements. These runs do not replay.
func TestSeedsWithPreemption(t *testing.T) {
	seeds := listSeeds(t)
	for _, seed := range seeds[:len(seeds)/10] {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			runSeed(t, seed)
		})
	}
}

// listSeeds returns MATRIARCH_SIM_SEEDS seeds (200 by default, 20 with -short), which start at MATRIARCH_SIM_FROM (0 by
// default). MATRIARCH_SIM_SEED selects a single seed instead.
func listSeeds(t *testing.T) (seeds []uint64) {
	readNumber := func(variable string, fallback uint64) uint64 {
		n, err := strconv.ParseUint(cmp.Or(os.Getenv(variable), fmt.Sprint(fallback)), 10, 64)
		require.NoError(t, err, variable)
		return n
	}
	if os.Getenv("MATRIARCH_SIM_SEED") != "" {
		return []uint64{readNumber("MATRIARCH_SIM_SEED", 0)}
	}
	count := uint64(200)
	if testing.Short() {
		count = 20
	}
	first := readNumber("MATRIARCH_SIM_FROM", 0)
	for i := range readNumber("MATRIARCH_SIM_SEEDS", count) {
		seeds = append(seeds, first+i)
	}
	return seeds
}

func runSeed(t *testing.T, seed uint64) (w *World) {
	dir := scratchDir(t)
	seeded.Bubble(t, seed, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		var err error
		w, err = newWorld(ctx, seed, dir)
		require.NoError(t, err)
		why := w.simulate(ctx, cancel)
		if why != "" || wantsTrace() {
			logTrace(t, w)
		}
		if why != "" {
			t.Errorf("seed %d: %s", seed, why)
		}
		t.Logf("longest avoidable outage: %s, TTL: %s", w.longestAvoidableOutage, cmp.Or(w.ttl, ttl))
	})
	return w
}

// scratchDir returns a temporary directory, in memory if possible, because the Raft logs are small and written often.
func scratchDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "matriarch-sim-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// wantsTrace reports whether runs that pass also log their traces.
func wantsTrace() bool {
	return os.Getenv("MATRIARCH_SIM_TRACE") != "" || os.Getenv("MATRIARCH_SIM_SEED") != ""
}

// logTrace logs the whole trace, without the name of the temporary directory, which differs between runs.
func logTrace(t *testing.T, w *World) {
	w.mu.Lock()
	defer w.mu.Unlock()
	t.Log(strings.ReplaceAll(strings.Join(w.trace, "\n"), w.dir, "DIR"))
}

// simulate creates a cluster, and twice injects and repairs faults. It returns the failure, or "" if there is none.
func (w *World) simulate(ctx context.Context, cancel context.CancelFunc) (why string) {
	defer func() {
		w.stop(cancel)
		if why == "" {
			why = w.firstViolation()
		}
	}()
	w.clocksMayStop, w.earlyFailover = w.seed%5 == 4, w.seed%2 == 0
	if w.seed%3 == 2 {
		w.ttl = 2 * ttl // With this TTL, only every second keepalive renews the lease.
	}
	w.operationRefusalRate, w.ignoreQuitRate = 0.05, 0.1
	w.frequentDiskHangs = w.seed%7 == 3
	w.cascade = w.seed%3 == 2
	w.zoned = w.seed%11 < 3
	groups := []int{3}
	if w.seed%8 == 7 {
		groups = []int{3, 2}
	}
	if err := w.createCluster(ctx, groups); err != nil {
		return err.Error()
	}
	if why := w.converge(len(groups), 60*time.Second); why != "" {
		return "bootstrap: " + why
	}
	w.logf("cluster created")
	clients := w.startClients(ctx, len(groups))
	for round := range uint64(2) {
		newNemesis(ctx, w).run(w.planFaults(round))
		if why := w.firstViolation(); why != "" {
			return why
		}
		if why := w.converge(len(groups), 120*time.Second); why != "" {
			return fmt.Sprintf("round %d: the cluster did not converge: %s", round, why)
		}
		if why := w.awaitClientSuccess(clients); why != "" {
			return why
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.groups {
		for _, m := range w.machines {
			if p := m.server.proc; p != nil && p.primary && m.group == g.id {
				w.checkHistory(p, "at the end", everyEpoch)
			}
		}
		w.logfLocked("group %d: %d acknowledged, opened %d times", int(g.id), len(g.acked), g.opened)
	}
	return w.violation
}

// createCluster creates the machines, bootstraps the first and joins the others.
func (w *World) createCluster(ctx context.Context, groups []int) error {
	w.mu.Lock()
	var machines []*machine
	for g, n := range groups {
		for range n {
			m, err := w.addMachine(fsm.GroupID(g))
			if err != nil {
				w.mu.Unlock()
				return err
			}
			machines = append(machines, m)
		}
	}
	w.mu.Unlock()
	settings := fsm.DefaultSettings()
	settings.Citus, settings.TTL = false, cmp.Or(w.ttl, ttl)
	if w.zoned {
		settings.SyncZone = decide.ZoneOther
	}
	first := machines[0]
	err := first.startAgent(&fsm.Bootstrap{
		ClusterID: clusterID, Incarnation: 1, Settings: settings, Node: first.node(),
		Token: &fsm.Token{ID: "t", Uses: len(machines) + 2},
	})
	if err != nil {
		return err
	}
	for _, m := range machines[1:] {
		sctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		res, err := first.agent.node.Submit(sctx, fsm.Join{Node: m.node(), Token: "t"})
		cancel()
		if err != nil || !res.OK {
			return fmt.Errorf("join %s: %s %w", m.name, res.Reason, err)
		}
		if err := m.startAgent(nil); err != nil {
			return err
		}
	}
	rng := rand.New(rand.NewPCG(w.seed, settingsStream))
	for g := range groups {
		w.mu.Lock()
		c := w.defaultGroupSettings(fsm.GroupID(g), max(w.syncCount, 1))
		if !w.defaultConfig {
			c = w.randomGroupSettings(rng, c.Group)
		}
		w.mu.Unlock()
		if w.seed%4 == 1 { // The other seeds cover early failover, and the lease without failsafe mode.
			c.Values["failsafe"] = "true"
		}
		if err := w.setGroup(ctx, first, c); err != nil {
			return err
		}
	}
	return nil
}

// converge waits until every group has an open primary, all standbys are streaming, and the synchronous set is
// complete. On timeout, it returns the unmet condition.
func (w *World) converge(groups int, within time.Duration) (why string) {
	for deadline := time.Now().Add(within); time.Now().Before(deadline); {
		time.Sleep(200 * time.Millisecond)
		why = w.checkConverged(groups)
		if why == "" || w.firstViolation() != "" {
			return ""
		}
	}
	return why
}

func (w *World) checkConverged(groups int) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	for g := range groups {
		id := fsm.GroupID(g)
		var newest *fsm.State
		for _, m := range w.machines {
			if m.agent == nil {
				return m.name + " has no agent"
			}
			if loss := m.agent.node.Status().LogLoss; loss != "" {
				return fmt.Sprintf("the Raft log of %s is %s", m.name, loss)
			}
			if s := m.agent.node.State(); newest == nil || s.Index > newest.Index {
				newest = s
			}
		}
		st := newest.Groups[id]
		if !st.IsSyncEstablished() || st.Sync.IsJoint() {
			return fmt.Sprintf("group %d is not open: %+v", g, st.Lease)
		}
		if st.Op != nil || st.Scheduled != nil {
			return fmt.Sprintf("group %d has an unfinished operation: %+v %+v", g, st.Op, st.Scheduled)
		}
		for _, m := range w.machines {
			p := m.server.proc
			switch {
			case m.group != id:
			case p == nil:
				return m.name + " is not running"
			case m.id == st.Lease.Holder && (!p.primary || p.conf.Phase != decide.Open):
				return m.name + " holds the lease but is not open"
			case m.id == st.Lease.Holder:
			case p.receiver == nil || !p.receiver.streaming:
				return m.name + " is not streaming"
			case w.excludedByZone(m, st):
				if st.Sync.Target().Has(m.id) {
					return m.name + " is synchronous in the primary's zone"
				}
			case st.Mode != fsm.Off && !m.tags.NoSync && p.conf.Via == "" && !st.Sync.Target().Has(m.id):
				return m.name + " is not in the synchronous set"
			}
		}
	}
	return ""
}

// awaitClientSuccess waits until each client has completed another request.
func (w *World) awaitClientSuccess(clients []*client) string {
	since := time.Now()
	for time.Since(since) < 20*time.Second {
		time.Sleep(100 * time.Millisecond)
		w.mu.Lock()
		all := !slices.ContainsFunc(clients, func(c *client) bool { return !c.lastAck.After(since) })
		w.mu.Unlock()
		if all {
			return ""
		}
	}
	return "no write was acknowledged after the faults"
}

// stop terminates all goroutines of the simulation.
func (w *World) stop(cancel context.CancelFunc) {
	for _, m := range w.machines {
		w.mu.Lock()
		m.frozen = false
		m.recoverDisk()
		if m.sentinel != nil {
			m.sentinel.thaw()
		}
		if p := m.server.proc; p != nil {
			p.cond.Broadcast()
		}
		a := m.agent
		w.mu.Unlock()
		if a != nil {
			a.gate.open()
			a.applyGate.open()
			a.diskGate.open()
		}
	}
	w.net.HealAll()
	cancel()
	for _, m := range w.machines {
		w.mu.Lock()
		if p := m.server.proc; p != nil {
			p.kill("the simulation ends")
		}
		w.mu.Unlock()
		w.net.Kill(m.host)
		w.net.Kill(m.pgHost)
		w.net.Thaw(m.host)
		w.net.Thaw(m.pgHost)
	}
	for _, h := range []string{"c0", "r0", "c1", "r1"} {
		w.net.Kill(h)
	}
	w.background.Wait()
	time.Sleep(10 * time.Second) // Let the last probes of the gossip library time out.
}
