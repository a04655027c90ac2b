package main

import (
	"context"
	"fmt"
	"net"
	"time"

	"matriarch/consensus"
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/transport"
)

// A real cluster grows over weeks, and each host stores its own Raft log. One machine cannot write the log entries that
// create all groups a thousand times within minutes. The agents of the last process therefore start by borrowing the
// state of one Raft peer. Each node's own peer then receives a snapshot, and only then does the measurement start.
const (
	lender        = voters + 2 // the first node of the last process, whose Raft peer the others borrow
	groupBatch    = 60         // the number of groups that are created concurrently
	snapshotBatch = 10         // the number of nodes that receive their snapshots concurrently
)

// throttleStart delays the start of further nodes while too many groups are not ready.
func (h *host) throttleStart(i int) error {
	g := fsm.GroupID(h.group(i) - groupBatch)
	return waitUntil(fmt.Sprintf("group %d is open", g), func() bool {
		return g < 0 || isGroupReady(h.first.consensus.State(), g)
	})
}

// gatedNetwork blocks the leader's connections to the nodes that still borrow a Raft peer.
type gatedNetwork struct {
	transport.Network
	gates map[string]chan struct{}
}

func (g gatedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if gate, ok := g.gates[addr]; ok {
		<-gate
	}
	return g.Network.Dial(ctx, addr)
}

// release lets the leader connect to the batch of nodes that starts at from.
func (h *host) release(from int) {
	for i := from; i < min(from+snapshotBatch, h.Nodes); i++ {
		close(h.gates[address(i)])
	}
}

// useOwnPeers switches the agents of the batch that starts at from to their own Raft peers, once those have caught up.
func (h *host) useOwnPeers(from int) error {
	index := h.first.consensus.State().Index
	for i := from; i < min(from+snapshotBatch, h.Nodes); i++ {
		n := h.nodes[nodeID(i)]
		hasCaughtUp := func() bool { return n.consensus.State().Index >= index }
		if err := waitUntil(fmt.Sprintf("node %d has the state", i+1), hasCaughtUp); err != nil {
			return err
		}
		n.borrowsPeer.Store(false)
	}
	return nil
}

func waitUntil(what string, ok func() bool) error {
	for end := time.Now().Add(waitTimeout); !ok(); <-time.After(50 * time.Millisecond) {
		if time.Now().After(end) {
			return fmt.Errorf("wait until %s: timed out after %s", what, waitTimeout)
		}
	}
	return nil
}

// control implements agent.Control.
type control struct{ n *node }

func (c control) peer() *consensus.Node {
	if c.n.borrowsPeer.Load() {
		return c.n.h.first.consensus
	}
	return c.n.consensus
}

func (c control) State() *fsm.State                            { return c.peer().State() }
func (c control) Read(ctx context.Context) (*fsm.State, error) { return c.peer().Read(ctx) }
func (c control) SinceLeaderContact() time.Duration            { return c.peer().Status().LastContact }

func (c control) Submit(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	return c.peer().Submit(ctx, cmd)
}

func (c control) Keepalive(ctx context.Context, k lease.Keepalive) (ans lease.KeepaliveAnswer, err error) {
	if !c.n.borrowsPeer.Load() {
		sent := time.Since(startTime)
		ans, err = c.n.consensus.Keepalive(ctx, k)
		if ans.Held {
			c.n.renewal.Store(int64(sent))
		}
		return ans, err
	}
	err = c.n.client.Call(ctx, address(0), string(nodeID(0)), "keepalive", k, &ans)
	return ans, err
}
