package fsm

import (
	"encoding/json"
	"maps"
	"slices"
)

func init() {
	register(refuseBadText, Join{}, NodePut{})
	register(keepText, NodeRemove{})
}

// Node is one host.
type Node struct {
	ID       NodeID  `json:"id"`
	Name     string  `json:"name"`
	Group    GroupID `json:"group"`
	Peer     string  `json:"peer"`     // host:port of Raft, RPC and join
	Postgres string  `json:"postgres"` // host:port of PostgreSQL
	API      string  `json:"api"`      // host:port of the HTTP API
	Zone     string  `json:"zone,omitempty"`
	Tags     Tags    `json:"tags"`
	Version  string  `json:"version"`
	Protocol int     `json:"protocol"` // highest command version the node's binary understands
	Joined   uint64  `json:"joined"`   // index of the entry that added it
	Report   Report  `json:"report"`

	// Settings has a keyed digest of each parameter in the node's file. SettingsKey identifies the key: only digests
	// with the same key can be compared.
	Settings    map[string]string `json:"settings,omitempty"`
	SettingsKey string            `json:"settings_key,omitempty"`
	Proxy       Proxy             `json:"proxy,omitzero"`
}

// Arbiter reports whether the node is a mere vote: it has no PostgreSQL, and none of the cluster's secrets.
func (n Node) Arbiter() bool { return n.Group == NoGroup }

// Tags steer what a node may become.
type Tags struct {
	NoFailover       bool              `json:"nofailover,omitempty"`
	NoSync           bool              `json:"nosync,omitempty"`
	NoLoadBalance    bool              `json:"noloadbalance,omitempty"`
	CloneFrom        bool              `json:"clonefrom,omitempty"`
	NeverVoter       bool              `json:"never_voter,omitempty"`
	FailoverPriority int               `json:"failover_priority,omitempty"`
	SyncPriority     int               `json:"sync_priority,omitempty"` // in mode on: the greatest confirm commits
	User             map[string]string `json:"user,omitempty"`

	ReplicateFrom string `json:"replicatefrom,omitempty"` // name of the member that it streams from
	NoStream      bool   `json:"nostream,omitempty"`      // it gets WAL from the archive only
}

// Proxy describes a node's proxy for clients. The zero value means that the node has none.
type Proxy struct {
	Sources            []string `json:"sources,omitempty"`     // CIDR networks that servers see it connect from
	LeadsToCoordinator bool     `json:"coordinator,omitempty"` // to servers of group 0
	LeadsToWorkers     bool     `json:"workers,omitempty"`     // to servers of the other groups
}

// LeadsTo reports whether clients of the proxy reach servers of a group.
func (p Proxy) LeadsTo(g GroupID) bool {
	return g == 0 && p.LeadsToCoordinator || g > 0 && p.LeadsToWorkers
}

// ProxiesTo returns the nodes whose proxy leads to servers of a group, ordered by id.
func (s *State) ProxiesTo(g GroupID) []Node {
	var nodes []Node
	for _, id := range s.NodeIDs() {
		if n := s.Nodes[id]; n.Proxy.LeadsTo(g) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Join adds a node on the strength of a token, or renews what a known node says of itself.
type Join struct {
	Node  Node   `json:"node"`
	Token string `json:"token"` // token id; the leader has checked secret and expiry
}

// Kind implements Command.
func (Join) Kind() string { return "join" }

func (c Join) apply(e transition) Result {
	if res := e.checkNotSuperseded(); !res.OK {
		return res
	}
	t, ok := e.Tokens[c.Token]
	_, known := e.Nodes[c.Node.ID]
	switch {
	case !ok:
		return refuse("join token %s is not known here: it was revoked, or belongs to another cluster; make one with `matriarch token create`", c.Token)
	case !known && t.Uses <= 0:
		return refuse("join token %s is used up: make another with `matriarch token create`", c.Token)
	}
	if res := checkAwaitedGroup(e, c.Node); !res.OK {
		return res
	}
	if res := putNode(e, c.Node); !res.OK {
		return res
	}
	if !known { // a repeated join costs nothing
		t.Uses--
		e.Tokens = cloneWith(e.Tokens, c.Token, t)
	}
	return done
}

// NodePut updates what a node says of itself.
type NodePut struct {
	Node Node `json:"node"`
}

// Kind implements Command.
func (NodePut) Kind() string { return "node_put" }

func (c NodePut) apply(e transition) Result {
	old, ok := e.Nodes[c.Node.ID]
	if !ok {
		return refuse("node %s is not a member of this cluster: join it first", c.Node.ID)
	}
	if old.Group != c.Node.Group {
		return refuse("node %s belongs to group %d and cannot move to group %d: remove it and join again", old.Name, old.Group, c.Node.Group)
	}
	return putNode(e, c.Node)
}

// putNode is the one place where a node enters the state: names and addresses are unique, groups come into being.
func putNode(e transition, n Node) Result {
	if _, gone := e.Removed[n.ID]; gone {
		return refuse("node %s was removed from this cluster permanently: put its state directory and its configuration file aside, and join again as a new node", n.Name)
	}
	if res := n.checkSize(); !res.OK {
		return res
	}
	if n.Protocol < e.Cluster.Gate {
		return refuse("node %s runs matriarch %s, which knows version %d of the commands; this cluster works with version %d: install what the other nodes run", n.Name, n.Version, n.Protocol, e.Cluster.Gate)
	}
	if n.Group < 0 && !n.Arbiter() {
		return refuse("group %d: groups are numbered from 0 (the coordinator)", n.Group)
	}
	for _, id := range e.NodeIDs() {
		o := e.Nodes[id]
		switch {
		case id == n.ID:
		case o.Name == n.Name:
			return refuse("the name %s is taken by another node (%s at %s): choose another with --name, or remove that node first", n.Name, o.ID, o.Peer)
		case o.Peer == n.Peer || (n.Postgres != "" && o.Postgres == n.Postgres):
			return refuse("address %s / %s is taken by node %s", n.Peer, n.Postgres, o.Name)
		}
	}
	if old, ok := e.Nodes[n.ID]; ok {
		if old.Group != n.Group {
			return refuse("node %s belongs to group %d: remove it before it joins group %d", old.Name, old.Group, n.Group)
		}
		n.Joined, n.Report = old.Joined, old.Report
	} else {
		n.Joined = e.index
	}
	e.Nodes, e.nodeIndex = cloneWith(e.Nodes, n.ID, n), &nodeIndex{}
	if _, ok := e.Groups[n.Group]; !ok && !n.Arbiter() {
		e.Groups[n.Group] = e.Cluster.Settings.NewGroup(n.Group)
	}
	return done
}

// checkSize bounds the number of a node's tags and settings.
func (n Node) checkSize() Result {
	if data, err := json.Marshal(n); err != nil || len(data) > maxNode {
		return refuse("node %s has too many tags or parameters: its record may have %d kB", n.Name, maxNode>>10)
	}
	return done
}

// NodeRemove takes a node out for good.
type NodeRemove struct {
	Node NodeID `json:"node"`
}

// Kind implements Command.
func (NodeRemove) Kind() string { return "node_remove" }

func (c NodeRemove) apply(e transition) Result {
	n, ok := e.Nodes[c.Node]
	if !ok {
		return refuse("node %s is not a member of this cluster", c.Node)
	}
	g := e.Groups[n.Group]
	only := len(e.Members(n.Group)) == 1
	last := only && g.Retired // no member is left to hand over to, or to miss it
	switch {
	case last:
	case only && g.SystemID != "" && n.Group != 0:
		return refuse("node %s is the only node of group %d, whose data would be lost: retire the group first (matriarch citus remove-group %d)", n.Name, n.Group, n.Group)
	case only && g.SystemID != "":
		return refuse("node %s is the only node of the coordinator's group, whose data would be lost", n.Name)
	case g.Lease.Holder == c.Node:
		return refuse("node %s holds the lease of group %d: fail over to another node first", n.Name, n.Group)
	case slices.ContainsFunc(g.pairs(), func(p Pair) bool { return p.Has(c.Node) }):
		return refuse("node %s is in the synchronous set of group %d: stop it and wait until the primary has removed it from the set", n.Name, n.Group)
	case g.LastHolder == c.Node && !g.Held() && g.SystemID != "":
		return refuse("node %s was the last primary of group %d and no member has taken over: its data may be the only copy", n.Name, n.Group)
	}
	e.Nodes, e.nodeIndex = cloneWithout(e.Nodes, c.Node), &nodeIndex{}
	if own := []Scope{OfNode(c.Node), OnTrial(c.Node)}; slices.ContainsFunc(own, func(x Scope) bool { _, ok := e.Cluster.Tuning.Scopes[x]; return ok }) {
		e.Cluster.Tuning.Scopes = maps.Clone(e.Cluster.Tuning.Scopes)
		maps.DeleteFunc(e.Cluster.Tuning.Scopes, func(x Scope, _ Parameters) bool { return slices.Contains(own, x) })
	}
	e.Removed = cloneWith(e.Removed, c.Node, n.Name)
	if n.Arbiter() {
		return done
	}
	if g.ClaimedBy == c.Node && g.SystemID == "" {
		g.ClaimedBy = ""
	}
	if g.Eligible != nil { // a removed node is never granted anything
		g.Eligible = slices.DeleteFunc(slices.Clone(g.Eligible), func(id NodeID) bool { return id == c.Node })
	}
	e.Groups[g.ID] = g
	if len(e.Members(n.Group)) == 0 {
		delete(e.Groups, n.Group)
	}
	return done
}
