package handlers

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/internal/leader/restartguard"
	"matriarch/internal/ops/admin"
)

// restartMark records that this standby has accepted a request to restart. The agent's report shows the restart only
// once PostgreSQL has stopped, which is too late for the Raft leader's check of a primary's restart.
type restartMark struct {
	requests sync.Mutex // serializes the requests
	current  atomic.Pointer[markedPostmaster]
}

type markedPostmaster struct {
	pid   int
	until time.Time // The mark expires in case the shutdown fails.
}

const (
	restartMarkTTL = 2 * time.Minute
	// restartReadTimeout limits the wait for the Raft leader. Without a leader, no restart of the primary can proceed.
	restartReadTimeout = 2 * time.Second
)

func (m *restartMark) covers(pid int, now time.Time) bool {
	marked := m.current.Load()
	return marked != nil && marked.pid == pid && now.Before(marked.until)
}

// restartStandby handles an operator's request to restart this standby. It sets the mark before it reads the cluster
// state, and the Raft leader reads the mark after the primary's restart has entered that state. Of two simultaneous
// requests, at least one therefore sees the other.
func (n *DatabaseNode) restartStandby(ctx context.Context, r admin.RestartRequest) (err error) {
	if !n.Env.Management.IsActive() {
		return errNotManaging
	}
	n.restart.requests.Lock()
	defer n.restart.requests.Unlock()
	state, self := n.Env.State(), n.Env.Self.NodeID
	conditions := state.Nodes[self].Report.Conditions.WithDataDirCheck(n.PG.Auditor.RecheckDataDir())
	if err := restartguard.CheckBlockers(state, self, conditions); err != nil {
		return err
	}
	mark := markedPostmaster{n.Sentinel.Status().Postmaster, time.Now().Add(restartMarkTTL)}
	previous := n.restart.current.Swap(&mark)
	defer func() {
		if err != nil {
			n.restart.current.Store(previous)
		}
	}()
	if !r.Force {
		readCtx, cancel := context.WithTimeout(ctx, restartReadTimeout)
		defer cancel()
		s, readErr := n.Env.Consensus.Read(readCtx)
		if readErr != nil {
			s = n.Env.State()
		}
		if err := restartguard.CheckStandby(s, s.Nodes[n.Env.Self.NodeID].Group); err != nil {
			return err
		}
	}
	return n.Agent.Restart(ctx)
}
