package agent

import (
	"context"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/transport/rpc"
)

// GrantReadLease handles the request of a primary that gets no answer from the Raft leader. A nil result means that
// this node has taken part in no later election, and that its answer in such an election will name the remaining time.
// GrantReadLease accesses no disk.
func (a *Agent) GrantReadLease(_ context.Context, r decide.ReadLeaseRequest) error {
	return a.readGrants.grant(r)
}

// readLeaseGrantor tracks the read leases that this standby has granted. It is safe for concurrent use.
type readLeaseGrantor struct {
	mu        sync.Mutex
	createdAt time.Time // An earlier agent process may have granted a read lease until then.
	isLoaded  bool      // The field election includes the promise on disk.
	election  fsm.Epoch // the newest epoch in whose election this node was asked to take part
	until     time.Time
}

// load records the promise that an earlier agent process has stored. No read lease is granted before.
func (g *readLeaseGrantor) load(promise fsm.Epoch) {
	g.beginElection(promise)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isLoaded = true
}

func (g *readLeaseGrantor) grant(r decide.ReadLeaseRequest) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case r.TTL > decide.MaxReadLeaseTTL:
		return rpc.Refusef("a read lease cannot last %s", fsm.FormatDuration(r.TTL))
	case !g.isLoaded:
		return rpc.Refusef("its agent has only just started")
	case r.Epoch.Less(g.election):
		return rpc.Refusef("it takes part in a later election (lease epoch %s)", g.election)
	}
	if until := time.Now().Add(r.TTL); until.After(g.until) {
		g.until = until
	}
	return nil
}

// beginElection ends the grants to the primaries of all epochs below e.
func (g *readLeaseGrantor) beginElection(e fsm.Epoch) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.election.Less(e) {
		g.election = e
	}
}

// timeLeft returns for how long a primary may still rely on a read lease from this node.
func (g *readLeaseGrantor) timeLeft(s fsm.Settings) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return max(time.Until(g.until), decide.ReadLeaseTTL(s)-time.Since(g.createdAt), 0)
}
