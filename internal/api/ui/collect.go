package ui

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// collectTimeout is how long a page waits for the answers of other nodes. It must stay well below 3 s, after which the
// script in the browser reports that the state is unknown.
const collectTimeout = 700 * time.Millisecond

var errPending = errors.New("no answer yet")

// fetchCache caches the answers of other nodes by key. It fetches an answer only on demand, and at most once per
// interval, however many pages need it.
type fetchCache[V any] struct {
	interval, timeout time.Duration

	mu      sync.Mutex
	fetches map[string]*fetchState[V]
}

type fetchState[V any] struct {
	at   time.Time
	done chan struct{}
	busy bool
	last fetchResult[V]
}

type fetchResult[V any] struct {
	value V
	err   error
	at    time.Time // when the fetch began
}

// get returns the cached result for a key. If the result is older than the cache's refresh interval, get starts the
// function ask in a goroutine and waits for the new result. If ctx ends first, get returns the previous result, or
// errPending if there is no recent one.
func (c *fetchCache[V]) get(
	ctx context.Context, now time.Time, key string, ask func(context.Context) (V, error),
) fetchResult[V] {
	c.dropExpired(now)
	c.mu.Lock()
	if c.fetches == nil {
		c.fetches = map[string]*fetchState[V]{}
	}
	q := c.fetches[key]
	if q == nil {
		q = &fetchState[V]{last: fetchResult[V]{err: errPending}}
		c.fetches[key] = q
	}
	if !q.busy && now.Sub(q.at) >= c.interval {
		q.at = now
		q.busy = true
		q.done = make(chan struct{})
		go c.runFetch(context.WithoutCancel(ctx), q, ask)
	}
	done := q.done
	c.mu.Unlock()
	select {
	case <-done:
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return q.last
}

func (c *fetchCache[V]) runFetch(ctx context.Context, q *fetchState[V], ask func(context.Context) (V, error)) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	var a fetchResult[V]
	defer func() {
		if p := recover(); p != nil { // A panic must not end the process that renews the lease.
			a.err = fmt.Errorf("internal error: %v", p)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		a.at = q.at
		q.last, q.busy = a, false
		close(q.done)
	}()
	a.value, a.err = ask(ctx)
}

// dropExpired drops the results that are too old to show.
func (c *fetchCache[V]) dropExpired(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.fetches, func(_ string, q *fetchState[V]) bool {
		return !q.busy && now.Sub(q.at) > 2*c.interval+c.timeout
	})
}

// invalidate drops all results, so that the next page shows the effect of an action.
func (c *fetchCache[V]) invalidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.fetches)
}

func (s *Server) fetchStatus(ctx context.Context, n fsm.Node) (st view.Status, err error) {
	st, err = admin.FetchSettledStatus(ctx, s.cfg.Source, n)
	if err == nil && st.State == nil {
		err = errors.New("the node has no copy of the cluster state")
	}
	return st, err
}

// fetchRemoteStatuses fetches the status of the Raft leader and of the members of the displayed group. If withCitus is
// true, it also fetches the Citus metadata and the shard moves. If the leader does not answer, the page shows this
// node's own status.
func (s *Server) fetchRemoteStatuses(p *pageData, withCitus bool) {
	ctx, cancel := context.WithTimeout(p.r.Context(), collectTimeout)
	defer cancel()
	own, now := p.st, s.now()
	var wg sync.WaitGroup
	var mu sync.Mutex
	p.nodeStates = map[fsm.NodeID]*view.Self{own.Node: own.Self}
	for id, n := range own.State.Nodes {
		onScreen := p.Who != nil && !n.IsArbiter() && n.Group == p.Group
		if id == own.Node || id != own.Raft.Leader && !onScreen {
			continue
		}
		wg.Go(func() {
			a := s.statuses.get(ctx, now, string(id), func(ctx context.Context) (view.Status, error) {
				return s.fetchStatus(ctx, n)
			})
			if a.err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			p.nodeStates[id] = a.value.Self
			if id == own.Raft.Leader && a.value.Raft.Leads {
				p.st, p.age = a.value, max(now.Sub(a.at), 0)
			}
		})
	}
	if withCitus && own.State.Cluster.Settings.Citus {
		wg.Go(func() { p.citusMetadata = s.fetchCitus(ctx, own, citusops.ReadStatus) })
		wg.Go(func() { p.citusMoves = s.fetchCitus(ctx, own, citusops.ReadProgress) })
	}
	wg.Wait()
}

// fetchCitus returns the cached result of a read-only query of Citus. The query normally runs on the Raft leader, so
// that the web pages of all nodes share one set of database connections. It runs on this node if there is no leader, or
// if the leader is an arbiter.
func (s *Server) fetchCitus(
	ctx context.Context, own view.Status, call *citusops.Call,
) fetchResult[[]citusops.Answer] {
	return s.citus.get(ctx, s.now(), call.Name, func(ctx context.Context) ([]citusops.Answer, error) {
		reader, ok := own.State.Nodes[own.Raft.Leader]
		if !ok || reader.IsArbiter() {
			reader = rpc.Nearest
		}
		return call.Send(ctx, s.cfg.Source, reader, citusops.Request{})
	})
}

const (
	sampleInterval = 5 * time.Second
	maxSamples     = 120 // ten minutes
)

// lagHistory holds the recent samples of each member's replay lag in bytes, oldest first; -1 means unknown. Stored
// samples are never modified, so a reader needs the lock only to get the slice.
type lagHistory struct {
	mu     sync.Mutex
	byNode map[fsm.NodeID][]int64
}

// Run samples each member's replication lag for the charts, and drops expired cache entries, until ctx ends. The
// samples come from this node's own copy of the replicated state.
func (s *Server) Run(ctx context.Context) error {
	for poll.Tick(ctx, sampleInterval) {
		s.lags.sample(view.Members(s.cfg.Source.Status(ctx)))
		s.statuses.dropExpired(s.now())
		s.citus.dropExpired(s.now())
	}
	return nil
}

func (l *lagHistory) sample(members []view.Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := map[fsm.NodeID][]int64{}
	for _, m := range members {
		past := l.byNode[m.ID]
		next[m.ID] = append(past[max(0, len(past)-maxSamples+1):], lagOf(m))
	}
	l.byNode = next
}

func lagOf(m view.Member) int64 {
	if m.ReplayLag == nil || m.Silent {
		return -1
	}
	return *m.ReplayLag
}

// chart is the graph of a member's replication lag. Path is an SVG path in a box of 120 by 30 units, and Peak is the
// highest lag as text.
type chart struct{ Path, Peak string }

func (l *lagHistory) chart(id fsm.NodeID) *chart {
	l.mu.Lock()
	past := l.byNode[id]
	l.mu.Unlock()
	peak := slices.Max(append([]int64{-1}, past...))
	if peak < 0 {
		return nil
	}
	var path []byte
	pen := 'M'
	for i, v := range past {
		if v < 0 {
			pen = 'M'
			continue
		}
		path, pen = fmt.Appendf(path, "%c%d %dh1", pen, maxSamples-len(past)+i, 28-26*v/max(peak, 1<<20)), 'L'
	}
	return &chart{string(path), progress.Size(peak)}
}
