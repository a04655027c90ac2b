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

// A real cluster grows over weeks, and each host stores the log for itself. One machine cannot store the making of all groups for a thousand
// nodes in minutes. So the agents of the last process first borrow the state of one Raft peer. Then each node's own peer gets a snapshot, and
// only then is anything measured.
const (
	lender = voters + 2 // the first node of that process
	making = 60         // groups that are made at a time
	wave   = 10         // nodes that get their snapshots at a time
)

// keepUp holds back the start of further nodes while many groups are unfinished.
func (h *host) keepUp(i int) error {
	g := fsm.GroupID(h.group(i) - making)
	return until(fmt.Sprintf("group %d is open", g), func() bool { return g < 0 || whole(h.first.consensus.State(), g) })
}

// gated keeps the leader's Raft from the nodes that still borrow.
type gated struct {
	transport.Network
	gates map[string]chan struct{}
}

func (g gated) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if gate, ok := g.gates[addr]; ok {
		<-gate
	}
	return g.Network.Dial(ctx, addr)
}

// release lets the leader reach the wave of nodes that begins with from.
func (h *host) release(from int) {
	for i := from; i < min(from+wave, h.Nodes); i++ {
		close(h.gates[address(i)])
	}
}

// wean gives the agents of that wave their own peers, once these have caught up.
func (h *host) wean(from int) error {
	index := h.first.consensus.State().Index
	for i := from; i < min(from+wave, h.Nodes); i++ {
		n := h.nodes[nodeID(i)]
		if err := until(fmt.Sprintf("node %d has the state", i+1), func() bool { return n.consensus.State().Index >= index }); err != nil {
			return err
		}
		n.borrows.Store(false)
	}
	return nil
}

func until(what string, ok func() bool) error {
	for end := time.Now().Add(patience); !ok(); <-time.After(50 * time.Millisecond) {
		if time.Now().After(end) {
			return fmt.Errorf("wait until %s: not within %s", what, patience)
		}
	}
	return nil
}

// control implements agent.Control.
type control struct{ n *node }

func (c control) peer() *consensus.Node {
	if c.n.borrows.Load() {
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
	if !c.n.borrows.Load() {
		sent := time.Since(born)
		if ans, err = c.n.consensus.Keepalive(ctx, k); ans.Held {
			c.n.renewal.Store(int64(sent))
		}
		return ans, err
	}
	err = c.n.client.Call(ctx, address(0), string(nodeID(0)), "keepalive", k, &ans)
	return ans, err
}
