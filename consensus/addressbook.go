package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/transport"
)

// addressBook tracks the addresses of nodes. Raft and gossip identify a node only by its UUID, so a new address is not
// a membership change. Every connection verifies that the expected node answers.
type addressBook struct {
	self   fsm.NodeID
	state  func() *fsm.State
	dialer *transport.Dialer

	mu       sync.Mutex
	seeds    map[fsm.NodeID]string // learned when joining, and from the end of the local Raft log
	gossip   map[fsm.NodeID]string // advertised by live nodes
	lastGood map[fsm.NodeID]string // where each node last answered
}

func newAddressBook(cfg Config, state func() *fsm.State) *addressBook {
	b := &addressBook{
		self: cfg.ID, state: state, dialer: cfg.Dialer,
		seeds: map[fsm.NodeID]string{}, gossip: map[fsm.NodeID]string{}, lastGood: map[fsm.NodeID]string{},
	}
	maps.Copy(b.seeds, cfg.Seeds)
	return b
}

// addSeeds records the peer address of every node in the state s. It is safe to pass an uncommitted state, because
// every connection verifies that the expected node answers.
func (b *addressBook) addSeeds(s *fsm.State) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, n := range s.Nodes {
		b.seeds[id] = n.Peer
	}
}

// setGossipAddr records the address that a node advertises, or deletes it if addr is empty.
func (b *addressBook) setGossipAddr(id fsm.NodeID, addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if addr == "" {
		delete(b.gossip, id)
		return
	}
	b.gossip[id] = addr
}

// identify connects to addr, reads the node ID from the certificate presented there, and records addr as that node's
// address.
func (b *addressBook) identify(ctx context.Context, addr string) error {
	c, err := b.dialer.Dial(ctx, transport.KindRPC, addr, "")
	if err != nil {
		return err
	}
	if p, ok := transport.PeerOf(c); ok && fsm.NodeID(p.NodeID) != b.self {
		b.mu.Lock()
		b.lastGood[fsm.NodeID(p.NodeID)] = addr
		b.mu.Unlock()
	}
	return c.Close()
}

// addrs returns the known addresses of a node, the most likely one first.
func (b *addressBook) addrs(id fsm.NodeID) []string {
	n := b.state().Nodes[id]
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []string
	for _, a := range []string{b.gossip[id], b.lastGood[id], n.Peer, b.seeds[id]} {
		if a != "" && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// addr returns the most likely address of a node, or "" if none is known.
func (b *addressBook) addr(id fsm.NodeID) string { return cmp.Or(b.addrs(id)...) }

// peers returns the sorted IDs of all other nodes.
func (b *addressBook) peers() []fsm.NodeID {
	s := b.state()
	b.mu.Lock()
	defer b.mu.Unlock()
	ids := maps.Keys(s.Nodes)
	if len(s.Nodes) == 0 {
		ids = maps.Keys(b.seeds)
	}
	return slices.DeleteFunc(slices.Sorted(ids), func(id fsm.NodeID) bool { return id == b.self })
}

var errNoAddress = errors.New("the address of the node is not known yet")

// tryAddrs calls attempt with each address of a node until the node answers. The attempts share the time until ctx's
// deadline equally.
func (b *addressBook) tryAddrs(
	ctx context.Context, id fsm.NodeID, attempt func(ctx context.Context, addr string) error,
) error {
	addrs := b.addrs(id)
	if len(addrs) == 0 {
		return fmt.Errorf("%w: %s", errNoAddress, id)
	}
	var errs []error
	for i, addr := range addrs {
		actx, cancel := ctx, context.CancelFunc(func() {})
		if at, ok := ctx.Deadline(); ok && i < len(addrs)-1 {
			actx, cancel = context.WithTimeout(ctx, time.Until(at)/time.Duration(len(addrs)-i))
		}
		err := attempt(actx, addr)
		cancel()
		if _, answered := errors.AsType[*transport.Error](err); err == nil || answered {
			b.mu.Lock()
			b.lastGood[id] = addr
			b.mu.Unlock()
			return err
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(errs...)
}

func (b *addressBook) dial(ctx context.Context, kind transport.Kind, id fsm.NodeID) (c net.Conn, err error) {
	err = b.tryAddrs(ctx, id, func(ctx context.Context, addr string) (err error) {
		c, err = b.dialer.Dial(ctx, kind, addr, string(id))
		return err
	})
	return c, err
}

// sendFunc sends the named RPC to the node with the given address and ID, and decodes the answer into resp.
type sendFunc func(ctx context.Context, addr, id, name string, req, resp any) error

// call sends an RPC to a node, trying each of its addresses. The error wraps errNotLeading if the request had no effect
// and may be retried, and ErrUnknownOutcome if the request may have been applied.
func (b *addressBook) call(ctx context.Context, send sendFunc, id fsm.NodeID, name string, req, resp any) error {
	err := b.tryAddrs(ctx, id, func(ctx context.Context, addr string) error {
		return fromWire(send(ctx, addr, string(id), name, req, resp))
	})
	if errors.Is(err, errNoAddress) {
		return fmt.Errorf("%w: %w", errNotLeading, err)
	}
	return err
}
