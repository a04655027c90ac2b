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
	seeds    map[fsm.NodeID]string // from the join and from the end of the log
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

// addSeeds adds the addresses of a state, which may be uncommitted: addresses are only hints.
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

// identify connects to addr and records which node's certificate it presents.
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

// addrs lists where a node may be, best first.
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

// addr is the best guess, empty when nothing is known.
func (b *addressBook) addr(id fsm.NodeID) string { return cmp.Or(b.addrs(id)...) }

// peers lists all nodes but this one, in order.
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

var errNoAddress = errors.New("no address of this node is known yet")

// tryAddrs calls do with each of a node's addresses until one answers. The attempts share the remaining time equally.
func (b *addressBook) tryAddrs(
	ctx context.Context, id fsm.NodeID, do func(ctx context.Context, addr string) error,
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
		err := do(actx, addr)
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

// sendFunc is transport.Client.Call or transport.Client.CallDatabaseNode.
type sendFunc func(ctx context.Context, addr, id, name string, req, resp any) error

// call sends a call to a node, and classifies the error as fromWire does.
func (b *addressBook) call(ctx context.Context, send sendFunc, id fsm.NodeID, name string, req, resp any) error {
	err := b.tryAddrs(ctx, id, func(ctx context.Context, addr string) error {
		return fromWire(send(ctx, addr, string(id), name, req, resp))
	})
	if errors.Is(err, errNoAddress) {
		return fmt.Errorf("%w: %w", errNotLeading, err)
	}
	return err
}
