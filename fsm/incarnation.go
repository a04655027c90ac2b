package fsm

import (
	"fmt"
	"regexp"
)

func init() { register(sanitizeText, Recovered{}, Superseded{}) }

// Recovered begins a new incarnation after the control plane was rebuilt from one node.
type Recovered struct {
	Incarnation uint64 `json:"incarnation"`
}

// Kind implements Command.
func (Recovered) Kind() string { return "recovered" }

func (c Recovered) apply(e transition) Result {
	if c.Incarnation <= e.Cluster.Incarnation {
		return refuse("incarnation %d is not newer than %d", c.Incarnation, e.Cluster.Incarnation)
	}
	e.Cluster.Incarnation, e.Cluster.Superseded = c.Incarnation, Superseded{}
	for _, id := range e.GroupIDs() {
		g := withLeaseRevoked(e.Groups[id])
		g.Sync.Unknown, g.Shutdown = true, nil
		e.store(g, Event{Kind: EventRecovered, Number: c.Incarnation})
	}
	return done
}

// maxIncarnationStep limits how many recoveries a cluster can have missed. It keeps the number far from an overflow.
const maxIncarnationStep = 1000

var (
	// NodeNamePattern matches the valid names of nodes.
	NodeNamePattern = regexp.MustCompile(`^[a-z0-9-]{1,40}$`)

	hostPort = regexp.MustCompile(`^(\w[\w.-]{0,253}|\[[\w:][\w:.%-]{0,253}\]):[0-9]{1,5}$`)
)

// Superseded records that 'matriarch recover' has replaced this control plane by a newer incarnation (decision 83). As
// a command it revokes every lease. From then on the state refuses grants and joins.
type Superseded struct {
	Incarnation uint64 `json:"incarnation"`  // Incarnation is the newer incarnation.
	Node        string `json:"node"`         // Node names a member of the newer incarnation.
	Address     string `json:"address"`      // Address is the host:port of the member's peer port.
	ID          NodeID `json:"id,omitempty"` // ID is the member's id.
}

// Kind implements Command.
func (Superseded) Kind() string { return "superseded" }

func (c Superseded) apply(e transition) Result {
	if err := c.Validate(e.Cluster.Incarnation); err != nil {
		return refuse("%v", err)
	}
	// The proposer may not know yet that the node has been removed.
	if n, isMember := e.Nodes[c.ID]; !isMember || n.IsArbiter() {
		return refuse("%s claims a newer incarnation, but is not a database node of this cluster", c.Node)
	}
	if c.Incarnation <= e.Cluster.Superseded.Incarnation {
		return done
	}
	e.Cluster.Superseded = c
	for _, id := range e.GroupIDs() {
		g := withLeaseRevoked(e.Groups[id])
		e.store(g, Event{Kind: EventSuperseded, Number: c.Incarnation})
	}
	return done
}

// Validate returns an error unless c can replace the given incarnation. Node and Address become part of a command that
// an operator runs as root, so they must be a node name and a host:port.
func (c Superseded) Validate(current uint64) error {
	switch {
	case c.Incarnation <= current:
		return fmt.Errorf("incarnation %d is not newer than %d", c.Incarnation, current)
	case c.Incarnation-current > maxIncarnationStep:
		return fmt.Errorf("incarnation %d is more than %d ahead of %d", c.Incarnation, maxIncarnationStep, current)
	case !NodeNamePattern.MatchString(c.Node):
		return fmt.Errorf("invalid node name %q", c.Node)
	case !hostPort.MatchString(c.Address):
		return fmt.Errorf("invalid address %q", c.Address)
	}
	return nil
}

// withLeaseRevoked ends a group's lease, and the maintenance and operations that depend on the lease.
func withLeaseRevoked(g Group) Group {
	g.Lease.Revoked = g.HasHolder()
	g.Maintenance, g.Op, g.Scheduled = nil, nil, nil
	return g
}

// checkNotSuperseded refuses a command that would keep a replaced cluster in service.
func (s *State) checkNotSuperseded() Result {
	if by := s.Cluster.Superseded; by.Incarnation != 0 {
		return refuse("this cluster was replaced by incarnation %d, in which %s is at %s",
			by.Incarnation, by.Node, by.Address)
	}
	return done
}

// heldInEarlierIncarnation reports whether the group's lease dates from before the last recovery. The holder's address
// may then lead to a primary of the replaced cluster.
func (s *State) heldInEarlierIncarnation(g Group) bool {
	return g.Lease.Revoked && g.Lease.Epoch.Inc < s.Cluster.Incarnation
}

// AwaitsFirstPrimary reports whether the group has had no open primary since the last recovery of the control plane.
func (s *State) AwaitsFirstPrimary(id GroupID) bool {
	return s.Cluster.Incarnation > 1 && s.Groups[id].Sync.Confirmed.Inc < s.Cluster.Incarnation
}
