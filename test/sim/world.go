package sim

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

// World is one simulated cluster with its clients. Its mutex guards all models. Code that holds the mutex may block
// only on a condition variable.
type World struct {
	seed      uint64
	dir       string
	net       *network
	ca        *pki.CA
	startTime time.Time
	ctx       context.Context // the root context of the simulation

	mu sync.Mutex
	// Failover may precede lease expiry, so an isolated primary may accept unacknowledged writes and serve stale reads.
	earlyFailover bool
	removedRule   rule // the safety rule that a mutation test removes
	// Data disks hang often.
	frequentDiskHangs bool
	cascade           bool // see replicateFrom
	zoned             bool // machines have zones, and synchronous_zone_preference is other
	// Nodes have no tags except a failover priority, and groups use defaultGroupSettings.
	defaultConfig bool
	replaysAtOnce bool          // Standbys replay WAL as soon as it arrives.
	syncCount     int           // synchronous_node_count if defaultConfig is set
	ttl           time.Duration // the lease TTL; 0 selects the constant ttl
	// protectionIndex is the index of the newest state that trackProtection has seen.
	protectionIndex uint64
	// Clocks may stop. Two servers can then accept writes, but acknowledged writes must still survive.
	clocksMayStop        bool
	rng                  *rand.Rand
	staleReceiverRate    float64       // the probability that a walreceiver starts with outdated settings
	instantPromotion     bool          // promotions take no time
	minFenceDelay        time.Duration // the minimum time from lease expiry to the exit of the last process
	ignoreQuitRate       float64       // the probability that PostgreSQL ignores SIGQUIT
	promotionRefusalRate float64       // the probability that a sentinel refuses to promote
	maxFenceDelay        time.Duration // the maximum time from lease expiry to the exit of the last process
	checkpointerDelay    time.Duration // the checkpointer's minimum reload delay; with 0, long delays are rare
	isCheckpointerIdle   bool          // No checkpoint delays a reload.
	operationRefusalRate float64       // the probability that a step of a planned operation is refused
	// Each watcher is called for every new state on any node, until it returns true.
	watchers   []func(next *fsm.State) bool
	machines   []*machine
	groups     map[fsm.GroupID]*groupRecord
	trace      []string
	violation  string // the first violation
	frames     map[uint64]any
	lastID     uint64
	states     map[uint64]string // serialized cluster states by Raft index, for comparison between nodes
	background sync.WaitGroup

	lastFault              time.Time
	longestAvoidableOutage time.Duration

	readInterval  time.Duration // the time between a client's reads, or 0 for the default
	clientTimeout time.Duration // replaces the timeouts of clients, unless it is zero
}

// origin identifies the server and the epoch that answered a client.
type origin struct {
	node  string
	epoch fsm.Epoch
}

// groupRecord is the checker's record of what really happened in a group.
type groupRecord struct {
	suspensions   int // how often an agent has suspended the primary
	id            fsm.GroupID
	writers       map[*proc]bool    // servers that accept writes
	acked         map[uint64]origin // values whose commit was acknowledged, and where
	seen          map[uint64]origin // values that a reader saw, and where first
	opened        int               // how often a server opened for clients
	mayLoseWrites bool              // The group has been asynchronous, so values in acked and seen may be lost.
	isProtected   bool              // Every acknowledged commit must be on a standby.

	lastAck         time.Time     // when the last write was acknowledged
	avoidableOutage time.Duration // how long no write has been acknowledged although a safe primary exists

	pause            *clientPause // the current client pause, or nil
	activeStatements int          // the number of statements in progress
	metadataPrimary  *machine     // the primary that the Citus metadata has named since the last pause
	metadataVersion  int
}

func newWorld(ctx context.Context, seed uint64, dir string) (*World, error) {
	w := &World{
		seed: seed, dir: dir, ctx: ctx, net: &network{FakeNet: transporttest.NewFakeNet()}, startTime: time.Now(),
		rng:    rand.New(rand.NewPCG(seed, modelStream)),
		groups: map[fsm.GroupID]*groupRecord{}, frames: map[uint64]any{}, states: map[uint64]string{},
	}
	w.maxFenceDelay, w.staleReceiverRate = lease.Margin*8/10, 0.25
	w.net.Seed(seed)
	w.net.SetDefaultDelay(500*time.Microsecond, time.Millisecond)
	ca, err := pki.NewCA(clusterID, time.Now())
	w.ca = ca
	return w, err
}

const clusterID = "0c0c0c0c-0000-4000-8000-000000000002"

// ttl is the lease TTL. It is shorter than the default, so that more leases expire.
const ttl = 5 * time.Second

// logf appends one line to the trace.
func (w *World) logf(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.logfLocked(format, args...)
}

func (w *World) logfLocked(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf("%9.3f ", time.Since(w.startTime).Seconds())+fmt.Sprintf(format, args...))
}

// recordFault logs a fault. The time in which a group must accept writes starts again.
func (w *World) recordFault(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.recordFaultLocked(format, args...)
}

func (w *World) recordFaultLocked(format string, args ...any) {
	w.lastFault = time.Now()
	w.logfLocked("FAULT "+format, args...)
}

// violate records the first violation. The mutex is held.
func (w *World) violate(format string, args ...any) {
	w.logfLocked("VIOLATION "+format, args...)
	if w.violation == "" {
		w.violation = fmt.Sprintf(format, args...)
	}
}

func (w *World) firstViolation() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.violation
}

// randDurationLocked returns a random duration from lo to hi. The mutex is held.
func (w *World) randDurationLocked(lo, hi time.Duration) time.Duration {
	return drawDuration(w.rng, lo, hi)
}

func drawDuration(rng *rand.Rand, lo, hi time.Duration) time.Duration {
	return lo + time.Duration(rng.Int64N(int64(hi-lo)+1))
}

// randDuration locks the mutex and returns a random duration from lo to hi.
func (w *World) randDuration(lo, hi time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.randDurationLocked(lo, hi)
}

func (w *World) chance(p float64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.Float64() < p
}

// sleep waits for d, and returns an error if ctx is canceled first.
func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// send passes a Go value over a connection of the fake network. Only a handle is transmitted, which receive resolves.
func (w *World) send(c net.Conn, v any) error {
	w.mu.Lock()
	w.lastID++
	id := w.lastID
	w.frames[id] = v
	w.mu.Unlock()
	_ = c.SetWriteDeadline(time.Now().Add(10 * time.Second))
	_, err := c.Write(binary.BigEndian.AppendUint64(nil, id))
	return err
}

func (w *World) receive(c net.Conn, within time.Duration) (any, error) {
	_ = c.SetReadDeadline(time.Now().Add(within))
	var b [8]byte
	if _, err := io.ReadFull(c, b[:]); err != nil {
		return nil, err
	}
	id := binary.BigEndian.Uint64(b[:])
	w.mu.Lock()
	defer w.mu.Unlock()
	v := w.frames[id]
	delete(w.frames, id)
	return v, nil
}

func (w *World) group(id fsm.GroupID) *groupRecord {
	g := w.groups[id]
	if g == nil {
		g = &groupRecord{id: id, writers: map[*proc]bool{}, acked: map[uint64]origin{}, seen: map[uint64]origin{}}
		w.groups[id] = g
	}
	return g
}

// checkSingleWriter checks that at most one server of m's group accepts writes. It is called whenever a server starts
// or stops accepting writes. The mutex is held.
func (w *World) checkSingleWriter(m *machine) {
	g := w.group(m.group)
	for _, o := range w.machines {
		if o.group == m.group && o.server.proc != nil {
			p := o.server.proc
			g.writers[p] = p.primary && !p.stopping && !p.dead && !o.frozen
		}
	}
	var names []string
	for p, yes := range g.writers {
		if p.dead || p.m.server.proc != p {
			delete(g.writers, p)
			continue
		}
		if yes {
			names = append(names, fmt.Sprintf("%s (epoch %s, timeline %d)", p.m.name, p.epoch, p.s.dir.tl))
		}
	}
	if len(names) > 1 && !w.clocksMayStop && !w.earlyFailover {
		w.violate("group %d has %d servers that accept writes: %v", m.group, len(names), names)
	}
}

// checkHistory checks that a server has every value that was acknowledged or read in the selected epochs. The mutex is
// held.
func (w *World) checkHistory(p *proc, when string, includes func(fsm.Epoch) bool) {
	g := w.group(p.m.group)
	if g.mayLoseWrites {
		return
	}
	have := make(map[uint64]bool, len(p.s.dir.wal))
	for _, r := range p.s.dir.wal {
		have[r.value] = true
	}
	for v, at := range g.acked {
		if !have[v] && includes(at.epoch) {
			w.violate("group %d, %s: %s, epoch %s, does not have %d, which was acknowledged by %s in epoch %s",
				int(g.id), when, p.m.name, p.epoch, v, at.node, at.epoch)
			return
		}
	}
	for v, at := range g.seen {
		if !have[v] && includes(at.epoch) {
			w.violate("group %d, %s: %s, epoch %s, does not have %d, which a reader saw on %s in epoch %s",
				int(g.id), when, p.m.name, p.epoch, v, at.node, at.epoch)
			return
		}
	}
}

// checkHistoryOnOpen checks the history of a server that starts to accept clients. With early failover or stopped
// clocks, the primary of an older epoch may still open after its successor was elected. It serves stale reads and its
// writes are never acknowledged, so it need not have the values of later epochs.
func (w *World) checkHistoryOnOpen(p *proc) {
	w.checkHistory(p, "on opening", func(e fsm.Epoch) bool {
		return !w.earlyFailover && !w.clocksMayStop || !p.epoch.Less(e)
	})
}

func everyEpoch(fsm.Epoch) bool { return true }

// latestState returns the newest cluster state that any running node has.
func (w *World) latestState() *fsm.State {
	w.mu.Lock()
	defer w.mu.Unlock()
	var s *fsm.State
	for _, m := range w.machines {
		if m.agent == nil {
			continue
		}
		if o := m.agent.node.State(); s == nil || o.Index > s.Index {
			s = o
		}
	}
	return s
}
