package plan

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"

	"matriarch/fsm"
)

// Addr is the host and port of a PostgreSQL server, as in the columns nodename and nodeport of pg_dist_node.
type Addr struct {
	Host string `json:"host"`
	Port int    `json:"port"`
}

// IsZero reports whether there is no address.
func (a Addr) IsZero() bool { return a == Addr{} }

func (a Addr) String() string {
	if a.IsZero() {
		return "none"
	}
	return net.JoinHostPort(a.Host, strconv.Itoa(a.Port))
}

// ParseAddr parses an address of the form host:port.
func ParseAddr(s string) (Addr, error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return Addr{}, fmt.Errorf("invalid address %q: expected host:port: %w", s, err)
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || host == "" {
		return Addr{}, fmt.Errorf("invalid address %q: expected host:port with a port from 1 to 65535", s)
	}
	return Addr{Host: host, Port: int(n)}, nil
}

// Primary is the expected address and timeline of one group's primary.
type Primary struct {
	Addr     Addr         // zero: the group has no primary, and its row keeps any address but another group's
	Timeline fsm.Timeline // created by the primary's promotion; 0 if not known yet
}

// Wanted is the desired Citus metadata of one database, as derived from the replicated state.
type Wanted struct {
	Database    string
	Databases   []string                    // all databases whose metadata Matriarch manages
	Primaries   map[fsm.GroupID]Primary     // every group of the cluster; 0 is the coordinator
	Secondaries map[fsm.GroupID][]Secondary // nil: no standby is registered
	Standbys    map[Addr]Member             // all members that hold no lease, registered or not
	Owners      map[Addr]fsm.GroupID        // the group of the member at each address
	Protection  map[fsm.GroupID]Protection  // of the worker groups that can have a synchronous standby
	PoolPort    int                         // of the connection pooler on every node; 0 if there is none
	Retired     []fsm.GroupID               // retired or lost groups: their rows must go, even if in Primaries
	Lost        []fsm.GroupID               // groups whose data was abandoned; Retired includes them
	Origin      fsm.Origin                  // names the groups yet to be adopted or restored, whose rows stay
	Recover     bool                        // whether to recover prepared transactions; set by Reconcile
}

// WantAll returns the desired Citus metadata of every database in the cluster's settings. See Want for silent.
func WantAll(s *fsm.State, silent ...fsm.NodeID) ([]Wanted, error) {
	var out []Wanted
	for _, db := range s.Cluster.Settings.Databases {
		w, err := Want(s, db, silent...)
		if err != nil {
			return nil, fmt.Errorf("database %s: %w", db, err)
		}
		out = append(out, w)
	}
	return out, nil
}

// Want derives the desired Citus metadata of one database from the replicated state. A caller that writes or
// compares the rows of standbys must pass the result of SilentNodes.
func Want(s *fsm.State, database string, silent ...fsm.NodeID) (Wanted, error) {
	set := s.Cluster.Settings
	w := Wanted{
		Database: database, Databases: set.Databases, Primaries: map[fsm.GroupID]Primary{},
		Standbys: standbysByAddr(s), Owners: groupsByAddr(s), PoolPort: set.CitusPoolPort, Origin: s.Cluster.Origin,
	}
	if set.CitusSecondaries {
		w.Secondaries = map[fsm.GroupID][]Secondary{}
	}
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		if g.Lost {
			w.Lost = append(w.Lost, id)
		}
		if g.Retired || g.Lost {
			w.Retired = append(w.Retired, id)
			continue
		}
		if protection := ProtectionOf(s, id); id != 0 && protection.Configured > 0 {
			if w.Protection == nil {
				w.Protection = map[fsm.GroupID]Protection{}
			}
			w.Protection[id] = protection
		}
		n, ok := s.Primary(id)
		if id == 0 && !ok { // A promoted coordinator's rows must be correct before clients or its daemon use them.
			n, ok = s.PromotedPrimary(id)
		}
		if !ok {
			if g.SystemID != "" {
				w.Primaries[id] = Primary{}
			}
			continue
		}
		addr, err := ParseAddr(n.Postgres)
		if err != nil {
			return Wanted{}, fmt.Errorf("address of node %s: %w", n.Name, err)
		}
		p := Primary{Addr: addr}
		if last, ok := g.LastGrant(); ok && last.Epoch == g.Epoch {
			p.Timeline = last.Timeline
		}
		w.Primaries[id] = p
		if w.Secondaries == nil {
			continue
		}
		w.Secondaries[id], err = listSecondaries(s, g, n, silent)
		if err != nil {
			return Wanted{}, err
		}
	}
	return w, nil
}

func groupsByAddr(s *fsm.State) map[Addr]fsm.GroupID {
	groups := map[Addr]fsm.GroupID{}
	for _, n := range s.Nodes {
		if addr, err := ParseAddr(n.Postgres); err == nil { // An arbiter has no address.
			groups[addr] = n.Group
		}
	}
	return groups
}

// Groups returns the groups that should be in the metadata, in ascending order.
func (w Wanted) Groups() []fsm.GroupID { return slices.Sorted(maps.Keys(w.Primaries)) }

// RestrictTo returns w with only the primaries of the given groups.
func (w Wanted) RestrictTo(groups []fsm.GroupID) Wanted {
	all := w.Primaries
	w.Primaries = map[fsm.GroupID]Primary{}
	for _, g := range groups {
		w.Primaries[g] = all[g]
	}
	return w
}

// IsVerifiedPrimary reports whether the observed server is out of recovery, on the timeline that the promotion of the
// group's primary created.
func (w Wanted) IsVerifiedPrimary(g fsm.GroupID, a Actual) bool {
	p := w.Primaries[g]
	return !p.Addr.IsZero() && p.Timeline != 0 && !a.InRecovery && a.Timeline == p.Timeline
}

// IsRetired reports whether the group is being removed from Citus, so that its pg_dist_node rows must be deleted.
func (w Wanted) IsRetired(g fsm.GroupID) bool { return slices.Contains(w.Retired, g) }

// Endpoint is one database on one server.
type Endpoint struct {
	Addr     Addr
	Database string
}

// PrimaryEndpoints returns, for each group that has a primary, the primary's address together with the database of w.
func (w Wanted) PrimaryEndpoints() map[fsm.GroupID]Endpoint {
	out := map[fsm.GroupID]Endpoint{}
	for g, p := range w.Primaries {
		if !p.Addr.IsZero() {
			out[g] = Endpoint{Addr: p.Addr, Database: w.Database}
		}
	}
	return out
}
