package fsm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func init() {
	register(refuseBadText, Join{}, NodePut{})
	register(keepText, NodeTagsSet{}, NodeRemove{})
}

// Node is a member of the cluster: a host with a PostgreSQL server, or an arbiter.
type Node struct {
	ID       NodeID  `json:"id"`
	Name     string  `json:"name"`
	Group    GroupID `json:"group"`
	Peer     string  `json:"peer"`     // host:port of Raft, RPC and join
	Postgres string  `json:"postgres"` // host:port of PostgreSQL
	API      string  `json:"api"`      // host:port of the HTTP API
	Zone     string  `json:"zone,omitempty"`
	Site     Site    `json:"site,omitempty"`
	Tags     Tags    `json:"tags"` // Decisions use State.EffectiveTags instead.
	Version  string  `json:"version"`
	Protocol int     `json:"protocol"` // Protocol is the highest protocol version that the node's binary knows.
	Joined   uint64  `json:"joined"`   // Joined is the index of the Raft log entry that added the node.
	Report   Report  `json:"report"`

	// Settings has a keyed digest of each PostgreSQL parameter in the node's configuration file. SettingsKey identifies
	// the key. Only digests with the same key can be compared.
	Settings    map[string]string `json:"settings,omitempty"`
	SettingsKey string            `json:"settings_key,omitempty"`
	Proxy       Proxy             `json:"proxy,omitzero"`
	// SourceIPs lists the IP addresses from which the node connects. It may be empty; see SourceAddresses.
	SourceIPs []string `json:"source_ips,omitempty"`
	// OriginalName is the name with which a renamed node joined, and is empty for other nodes. Only the state machine
	// sets it. Slots and application names keep this name, because a primary and its standbys must agree on them.
	OriginalName string `json:"original_name,omitempty"`
	// IsNoSyncForStop means that the node has the tag nosync only because it is stopping or stopped.
	IsNoSyncForStop bool `json:"nosync_for_stop,omitempty" since:"4"`
}

// SourceAddresses returns the addresses by which pg_hba.conf identifies the node, as host:port with a meaningless port.
// Without SourceIPs, the node is assumed to connect from the host at which its PostgreSQL listens.
func (n Node) SourceAddresses() (addresses []string) {
	for _, text := range n.SourceIPs {
		if ip, err := netip.ParseAddr(text); err == nil {
			addresses = append(addresses, netip.AddrPortFrom(ip.WithZone(""), 0).String())
		}
	}
	if len(addresses) == 0 {
		return []string{n.Postgres}
	}
	return addresses
}

// IsArbiter reports whether the node only votes in Raft. An arbiter has no PostgreSQL and none of the cluster's
// secrets.
func (n Node) IsArbiter() bool { return n.Group == NoGroup }

// Suffrage says whether a node votes in Raft. It is empty for a node that is not in the Raft configuration.
type Suffrage string

// These are the values of Suffrage.
const (
	Voter    Suffrage = "voter"
	Nonvoter Suffrage = "nonvoter"
)

// Tags limit the roles that a node may take, and rank the node among the failover candidates. Most tags have the same
// names as in Patroni.
type Tags struct {
	NoFailover       bool              `json:"nofailover,omitempty"`
	NoSync           bool              `json:"nosync,omitempty"`
	NoLoadBalance    bool              `json:"noloadbalance,omitempty"`
	CloneFrom        bool              `json:"clonefrom,omitempty"`
	NeverVoter       bool              `json:"never_voter,omitempty"`
	FailoverPriority int               `json:"failover_priority,omitempty"`
	SyncPriority     int               `json:"sync_priority,omitempty"` // In mode On, higher values are preferred.
	User             map[string]string `json:"user,omitempty"`

	ReplicateFrom string `json:"replicatefrom,omitempty"` // ReplicateFrom names the upstream member.
	NoStream      bool   `json:"nostream,omitempty"`      // NoStream makes the node read only the archive.
	// NoSlot keeps other members from retaining WAL for the node. It occurs only in effective tags.
	NoSlot bool `json:"-"`
}

// EffectiveTags returns the tags that apply to a node. Every decision must use them. Node.Tags has the configured tags,
// and is only for displaying and changing those.
func (s *State) EffectiveTags(n Node) Tags {
	tags := n.Tags
	tags.NoFailover = tags.NoFailover || tags.FailoverPriority < 0
	if n.ID != "" && n.Site != s.Cluster.Sites.Active {
		return s.addSiteTags(n, tags)
	}
	return tags
}

// SyncCandidates lists the members of a group that may be synchronous standbys of the given primary, oldest first. It
// includes members that are down, and cascading standbys, which stream from the primary if commits need them.
func (s *State) SyncCandidates(g GroupID, primary NodeID) []NodeID {
	return slices.DeleteFunc(s.MemberIDs(g), func(id NodeID) bool {
		return id == primary || s.EffectiveTags(s.Nodes[id]).NoSync || s.Nodes[id].Postgres == ""
	})
}

// Proxy describes a node's proxy for clients. The zero value means that the node has none.
type Proxy struct {
	// Sources lists the CIDR networks from which the proxy connects to servers.
	Sources             []string `json:"sources,omitempty"`
	RoutesToCoordinator bool     `json:"coordinator,omitempty"` // The proxy routes to servers of group 0.
	RoutesToWorkers     bool     `json:"workers,omitempty"`     // The proxy routes to servers of the other groups.
	MovesSessions       bool     `json:"moves_sessions,omitempty"`
	// Address is the host:port at which clients reach the primary of group 0. It may be empty.
	Address string `json:"address,omitempty"`
	// StandbyAddress is the host:port at which clients reach the standbys of group 0, and no others. It may be empty.
	StandbyAddress string `json:"standby_address,omitempty"`
}

// proxyAddressPattern excludes socket directories and lists of hosts, which libpq would accept as a host.
var proxyAddressPattern = regexp.MustCompile(`^(?:[\w.-]+|\[[\w.:%-]+\]):([1-9]\d*)$`)

func isValidProxyAddress(address string) bool {
	match := proxyAddressPattern.FindStringSubmatch(address)
	if match == nil {
		return address == ""
	}
	_, err := strconv.ParseUint(match[1], 10, 16)
	return err == nil
}

// RoutesTo reports whether the proxy routes clients to servers of the given group. NoGroup stands for any.
func (p Proxy) RoutesTo(g GroupID) bool {
	return g <= 0 && p.RoutesToCoordinator || g != 0 && p.RoutesToWorkers
}

// ProxiesTo returns the nodes whose proxy routes clients to servers of the given group, ordered by id.
func (s *State) ProxiesTo(g GroupID) []Node {
	var nodes []Node
	for _, id := range s.NodeIDs() {
		if n := s.Nodes[id]; n.Proxy.RoutesTo(g) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Join is the command that adds a node which has presented a join token. If the node is already a member, Join updates
// its record.
type Join struct {
	Node  Node   `json:"node"`
	Token string `json:"token"` // Token is the token's id. The proposer has checked its secret and expiry.
	// Adopted has the parameters and access rules of the Citus worker that the node takes over. They are ignored unless
	// the cluster is waiting for the data of that worker.
	Adopted Parameters `json:"adopted,omitzero"`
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
		return refuse("join token %s does not exist: it was revoked, or belongs to another cluster;"+
			"\nHINT: create a token with 'matriarch token create'", c.Token)
	case !known && t.Uses <= 0:
		return refuse("join token %s is used up;\nHINT: create a new token with 'matriarch token create'", c.Token)
	}
	if res := checkAwaitedGroup(e, c.Node); !res.OK {
		return res
	}
	if res := checkNotLost(e, c.Node.Group); !known && !res.OK {
		return res
	}
	if res := putNode(e, c.Node); !res.OK {
		return res
	}
	if !known && e.Cluster.Origin.AwaitsGroup(c.Node.Group) {
		if res := putAdoptedParameters(e, c.Node.Group, c.Adopted); !res.OK {
			return res
		}
	}
	if !known { // A repeated join does not use up the token.
		t.Uses--
		e.Tokens = cloneWith(e.Tokens, c.Token, t)
	}
	return done
}

// checkNotLost refuses a new member of a group whose data was abandoned. The member would wait for a primary forever,
// and would keep the group's number from being reused.
func checkNotLost(e transition, id GroupID) Result {
	switch g := e.Groups[id]; {
	case g.Lost && g.Retired:
		return refuse("cannot join group %d, because its data was abandoned:"+
			"\nHINT: join another group, or first remove all of its nodes with 'matriarch remove NODE'", id)
	case g.Lost:
		return refuse("cannot join group %d, because its data was abandoned:"+
			"\nHINT: join another group, or first finish its removal; if the group is lost permanently, run "+
			"'matriarch citus remove-group %d --accept-data-loss'", id,
			id)
	}
	return done
}

// NodePut is the command with which a member updates its own record, such as its addresses, tags and version.
type NodePut struct {
	Node Node `json:"node"`
	// Displaces lists the nodes whose recorded addresses now belong to this one. They get placeholders until they
	// announce their new addresses.
	Displaces []NodeID `json:"displaces,omitempty" since:"4"`
}

// Kind implements Command.
func (NodePut) Kind() string { return "node_put" }

func (c NodePut) apply(e transition) Result {
	old, ok := e.Nodes[c.Node.ID]
	if !ok {
		return refuse("node %s is not a member of this cluster:\nHINT: join it first", c.Node.ID)
	}
	if old.Group != c.Node.Group {
		return refuse("node %s belongs to group %d and cannot move to group %d:\nHINT: remove it and join again",
			old.Name, old.Group, c.Node.Group)
	}
	for _, other := range e.ListNodesAtAddressOf(c.Node) {
		if slices.Contains(c.Displaces, other.ID) {
			if other.Peer == c.Node.Peer {
				other.Peer = other.PlaceholderPeer()
			}
			if other.Postgres != "" && other.Postgres == c.Node.Postgres {
				e.recordFormerAddress(other)
				other.Postgres = other.placeholderHost() + ":5432"
			}
			e.Nodes = cloneWith(e.Nodes, other.ID, other)
		}
	}
	return putNode(e, c.Node)
}

// PlaceholderPeer returns the peer address that is recorded for the node while its real one is unknown.
func (n Node) PlaceholderPeer() string { return n.placeholderHost() + ":7400" }

// placeholderHost returns a host name in a domain that DNS reserves.
func (n Node) placeholderHost() string { return "address-of-" + n.Name + ".invalid" }

// ListNodesAtAddressOf returns the other nodes for which the state records the peer address or the PostgreSQL address
// of n.
func (s *State) ListNodesAtAddressOf(n Node) (others []Node) {
	for _, id := range s.NodeIDs() {
		if o := s.Nodes[id]; id != n.ID && (o.Peer == n.Peer || n.Postgres != "" && o.Postgres == n.Postgres) {
			others = append(others, o)
		}
	}
	return others
}

// NodeTagsSet is the command that changes the tags which prepare a node for its removal. A nil field leaves its tag
// unchanged. The node's next NodePut replaces the tags with those in its configuration file.
type NodeTagsSet struct {
	Node       NodeID `json:"node"`
	NoSync     *bool  `json:"nosync,omitempty"`
	NeverVoter *bool  `json:"never_voter,omitempty"`
}

// Kind implements Command.
func (NodeTagsSet) Kind() string { return "node_tags_set" }

func (c NodeTagsSet) apply(e transition) Result {
	n, ok := e.Nodes[c.Node]
	if !ok {
		return refuse("node %s is not a member of this cluster", c.Node)
	}
	n.Tags.NoSync = *cmp.Or(c.NoSync, &n.Tags.NoSync)
	n.Tags.NeverVoter = *cmp.Or(c.NeverVoter, &n.Tags.NeverVoter)
	return putNode(e, n)
}

// putNode adds or updates a node. It refuses a name or an address that another node has, and creates the node's group
// if the group does not exist.
func putNode(e transition, n Node) Result {
	if _, gone := e.Removed[n.ID]; gone {
		return refuse("node %s was permanently removed from this cluster:"+
			"\nHINT: move its state directory and its configuration file away, and join again as a new node", n.Name)
	}
	if data, err := json.Marshal(n); err != nil || len(data) > maxNode {
		return refuse("node %s has too many tags or parameters: the limit is %d kB in total", n.Name, maxNode>>10)
	}
	if n.Protocol < e.Cluster.ActiveProtocol {
		return refuse("node %s runs matriarch %s, which supports protocol version %d, but this cluster uses version "+
			"%d:"+
			"\nHINT: install the release that the other nodes run",
			n.Name, n.Version, n.Protocol, e.Cluster.ActiveProtocol)
	}
	if n.Group < 0 && !n.IsArbiter() {
		return refuse("invalid group number %d: groups are numbered from 0 (the coordinator)", n.Group)
	}
	for _, address := range []string{n.Proxy.Address, n.Proxy.StandbyAddress} {
		if !isValidProxyAddress(address) {
			return refuse("invalid proxy address %q of node %s:\nHINT: use HOST:PORT", address, n.Name)
		}
	}
	if res := e.checkNodeSite(n); !res.OK {
		return res
	}
	if clashes := e.listClashes(n); len(clashes) > 0 {
		return refuse("%s:\nHINT: choose another name (--name) or address; remove that node only if it is lost",
			strings.Join(clashes, "; "))
	}
	n.OriginalName = ""
	if old, ok := e.Nodes[n.ID]; ok {
		if old.Group != n.Group {
			return refuse("node %s belongs to group %d:"+
				"\nHINT: move this host's state directory and configuration file away, and join group %d as a new node",
				old.Name, old.Group, n.Group)
		}
		n.Joined, n.Report = old.Joined, old.Report
		if old.Postgres != n.Postgres {
			e.recordFormerAddress(old)
		}
		if original := cmp.Or(old.OriginalName, old.Name); original != n.Name {
			n.OriginalName = original
		}
	} else {
		n.Joined = e.index
	}
	e.Nodes, e.nodeIndex = cloneWith(e.Nodes, n.ID, n), &nodeIndex{}
	if _, ok := e.Groups[n.Group]; !ok && !n.IsArbiter() {
		e.Groups[n.Group] = e.newGroupLikeWorkers(n.Group)
	}
	return done
}

// listClashes returns a message for each name or address of n that another node already uses.
func (s *State) listClashes(n Node) (clashes []string) {
	for _, id := range s.NodeIDs() {
		o := s.Nodes[id]
		if id != n.ID && o.Name == n.Name {
			clashes = append(clashes, fmt.Sprintf("node name %s is already used by another node (at %s)",
				n.Name, o.Peer))
		}
	}
	for _, o := range s.ListNodesAtAddressOf(n) {
		clashes = append(clashes, fmt.Sprintf("peer address %s or PostgreSQL address %s is already used by node %s",
			n.Peer, n.Postgres, o.Name))
	}
	return clashes
}

// NodeRemove is the command that removes a node permanently. It is refused if the node holds the lease, is a
// synchronous standby, or may have the only copy of its group's data.
type NodeRemove struct {
	Node NodeID `json:"node"`
	// ExpectedRemovedCount, if set, is the number of removed nodes in the state that the proposer has checked. The
	// comparison refuses the second of two concurrent removals, which together could take away the Raft majority.
	ExpectedRemovedCount *int `json:"expected_removed_count,omitempty"`
}

// MayHaveOnlyCopy reports whether an election may need the member, as the last primary or as a synchronous standby.
func (g Group) MayHaveOnlyCopy(n NodeID) bool {
	return g.LastHolder == n || slices.ContainsFunc(g.allSyncSets(), func(p SyncSet) bool { return p.Has(n) })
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
	switch {
	case c.ExpectedRemovedCount != nil && *c.ExpectedRemovedCount != len(e.Removed):
		return refuseConflict("another node was removed at the same time:\nHINT: repeat the removal of %s", n.Name)
	case only && g.Retired: // A retired group may lose its last member.
	case only && g.Lost:
		return refuse("node %s is the only node of group %d, whose removal from the Citus metadata is not finished;"+
			"\nHINT: if the group is lost permanently, run 'matriarch citus remove-group %d --accept-data-loss'",
			n.Name,
			n.Group, n.Group)
	case g.Lost: // No election will need the member.
	case only && g.SystemID != "" && n.Group != 0:
		return refuse("node %s is the only node of group %d, whose data would be lost:"+
			"\nHINT: retire the group first with 'matriarch citus remove-group %d'", n.Name, n.Group, n.Group)
	case only && g.SystemID != "":
		return refuse("node %s is the only database node%s, whose data would be lost", n.Name, e.Label(n.Group).Of())
	case g.Lease.Holder == c.Node:
		return refuse("node %s is the primary%s:\nHINT: switch over to another node first",
			n.Name, e.Label(n.Group).Of())
	case n.Group != 0 && !g.HasHolder() && g.SystemID != "" && g.MayHaveOnlyCopy(c.Node):
		return refuse("node %s may have the only copy of commits of group %d, which has no primary;"+
			"\nHINT: if the group is lost permanently, run 'matriarch citus remove-group %d --accept-data-loss'",
			n.Name, n.Group, n.Group)
	case slices.ContainsFunc(g.allSyncSets(), func(p SyncSet) bool { return p.Has(c.Node) }):
		return refuse("node %s is a synchronous standby%s:"+
			"\nHINT: stop it and wait until the primary has removed it from synchronous_standby_names",
			n.Name, e.Label(n.Group).Of())
	case g.LastHolder == c.Node && !g.HasHolder() && g.SystemID != "":
		return refuse("node %s was the last primary%s and no standby has been promoted: its data may be the only copy",
			n.Name, e.Label(n.Group).Of())
	}
	e.Nodes, e.nodeIndex = cloneWithout(e.Nodes, c.Node), &nodeIndex{}
	e.Cluster.Parameters.Scopes = cloneWithout(e.Cluster.Parameters.Scopes, NodeScope(c.Node))
	delete(e.Cluster.Parameters.Scopes, TrialScope(c.Node))
	e.Removed = cloneWith(e.Removed, c.Node, n.Name)
	if n.IsArbiter() {
		return done
	}
	if g.ClaimedBy == c.Node && g.SystemID == "" {
		g.ClaimedBy = ""
	}
	if g.Eligible != nil { // A removed node can never be granted a lease.
		g.Eligible = slices.DeleteFunc(slices.Clone(g.Eligible), func(id NodeID) bool { return id == c.Node })
	}
	e.Groups[g.ID] = g
	e.recordFormerAddress(n)
	if len(e.Members(n.Group)) == 0 {
		e.DeletedGroupRetiredAt = later(e.DeletedGroupRetiredAt, g.RetiredAt)
		delete(e.Groups, n.Group)
		e.Authors = maps.Clone(e.Authors) // A new group with this number starts with default settings.
		maps.DeleteFunc(e.Authors, func(key string, _ SettingChange) bool {
			return strings.HasPrefix(key, GroupKey(n.Group, ""))
		})
	}
	return done
}
