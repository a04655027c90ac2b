package membership

import (
	"context"
	"crypto/rand"
	"errors"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// ErrDuplicate means that another running process has this node's identity, for example because this host is a cloned
// VM. The node must exit.
var ErrDuplicate = errors.New("this host is a copy of a running node")

// processID distinguishes this process from other processes that have the same node certificate.
var processID = rand.Text()

func (m *Member) identify(_ context.Context, from transport.Peer, _ rpc.None) (Identity, error) {
	return Identity{
		Process: processID, CallerAddress: m.Env.State().Nodes[fsm.NodeID(from.NodeID)].Peer,
		Postgres: statedir.Member(m.Env.Config, m.Env.Self.NodeID).Postgres, Protocol: fsm.Protocol,
	}, nil
}

// askIdentity asks the node at addr which process it is. It always connects to addr. The node's RPC router cannot be
// used, because it would answer a call for this node's own ID locally.
func (m *Member) askIdentity(ctx context.Context, id fsm.NodeID, addr string) (Identity, error) {
	return Identify.Send(ctx, rpc.Client{Client: m.Env.Client}, fsm.Node{ID: id, Peer: addr}, rpc.None{})
}

// CheckNotDuplicate returns ErrDuplicate if another process with this node's identity answers at addr, as happens when
// a host is copied. The argument addr is the address that the cluster has recorded for this node. If no process answers
// there, this node has merely changed its address, and the result is nil.
func (m *Member) CheckNotDuplicate(ctx context.Context, addr string) error {
	if addr == "" || addr == m.Env.Config.Listen { // The advertised address proves nothing: a copy has the same one.
		return nil
	}
	if answer, err := m.askIdentity(ctx, m.Env.Self.NodeID, addr); err == nil && answer.Process != processID {
		return message.Errorf("%w: node %s (id %s) is already running at another address, %s;"+
			"\nHINT: to add this host as a new node, move %s and the configuration file away, and run 'matriarch "+
			"join' with another name. To move the node to this host, stop it at %[4]s first",
			ErrDuplicate, m.Env.Self.Name, m.Env.Self.NodeID, addr, m.Env.Dir)
	}
	return nil
}

// WatchForDuplicate periodically checks whether another process with this node's identity runs at the address that the
// cluster has recorded for this node. It returns ErrDuplicate if so. A single check at startup would miss a process
// that was unreachable then, or that has moved since.
//
// The Raft leader replicates to only one of two such processes, so the other one has a stale cluster state. A process
// without contact with the leader therefore asks the other nodes for the recorded address.
func (m *Member) WatchForDuplicate(ctx context.Context) error {
	for poll.Tick(ctx, askInterval) {
		addr := m.Env.State().Nodes[m.Env.Self.NodeID].Peer
		if silence := m.Env.Consensus.Status().LastContact; silence < 0 || silence >= maxLeaderSilence {
			addr = m.askOwnAddress(ctx)
		}
		if err := m.CheckNotDuplicate(ctx, addr); err != nil {
			return err
		}
	}
	return nil
}

// askOwnAddress asks the other nodes which address the cluster has recorded for this node. It returns the first answer,
// or "" if no node answers.
func (m *Member) askOwnAddress(ctx context.Context) string {
	for id, addr := range m.Env.KnownPeers() {
		if id == m.Env.Self.NodeID {
			continue
		}
		if answer, err := m.askIdentity(ctx, id, addr); err == nil {
			return answer.CallerAddress
		}
	}
	return ""
}
