package membership

import (
	"context"

	"matriarch/fsm"
	"matriarch/transport"
)

// askFunc asks the node at an address who it is.
type askFunc func(ctx context.Context, id fsm.NodeID, addr string) (Identity, error)

// hasTakenAddress reports whether the address that this node shares with the record of another one has passed to this
// node. Otherwise it is a mistake in this node's configuration.
func hasTakenAddress(ctx context.Context, ask askFunc, self, other fsm.Node) bool {
	if self.Peer == other.Peer { // This also works behind NAT.
		answer, err := ask(ctx, self.ID, self.Peer)
		return err == nil && answer.Process == processID
	}
	answer, err := ask(ctx, other.ID, other.Peer)
	if err == nil && (answer.Postgres == "" || answer.Postgres == self.Postgres) {
		return false // A running node keeps its address, unless it says that it has another one.
	}
	isLocal, _ := transport.IsLocalAddress(ctx, self.Postgres) // An address that is unknown was not taken.
	return isLocal
}

// planAnnouncement returns the commands that may record self, of which the first that succeeds is enough.
//
// An arbiter may not change other records, so it waits until the other node has moved. Two arbiters would then wait for
// each other, so an arbiter that has taken the address of another one gives up its own former address meanwhile.
func planAnnouncement(ctx context.Context, ask askFunc, s *fsm.State, self fsm.Node) []fsm.NodePut {
	puts := []fsm.NodePut{{Node: self}}
	for _, other := range s.ListNodesAtAddressOf(self) {
		switch {
		case !hasTakenAddress(ctx, ask, self, other):
		case !self.IsArbiter():
			puts[0].Displaces = append(puts[0].Displaces, other.ID)
		case other.IsArbiter() && s.Nodes[self.ID].Peer != self.PlaceholderPeer():
			waiting := self
			waiting.Peer = self.PlaceholderPeer()
			puts = append(puts, fsm.NodePut{Node: waiting})
		}
	}
	return puts
}
