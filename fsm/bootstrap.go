package fsm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

func init() {
	register(refuseBadText, Bootstrap{})
	register(sanitizeText, Claim{}, Initialised{})
}

// Bootstrap is the first entry of a cluster.
type Bootstrap struct {
	ClusterID   string   `json:"cluster_id"`
	Incarnation uint64   `json:"incarnation"`
	Settings    Settings `json:"settings"`
	Node        Node     `json:"node"`
	Token       *Token   `json:"token,omitempty"`
	Origin      Origin   `json:"origin,omitzero"`
}

// Kind implements Command.
func (Bootstrap) Kind() string { return "bootstrap" }

func (c Bootstrap) apply(e transition) Result {
	if e.Cluster.ID != "" {
		return refuse("cluster %s is bootstrapped already", e.Cluster.ID)
	}
	e.Cluster = Cluster{
		ID: c.ClusterID, Incarnation: c.Incarnation, ActiveProtocol: c.Node.Protocol, Settings: c.Settings, Origin: c.Origin,
	}
	if c.Token != nil {
		if res := (TokenPut{*c.Token}).apply(e); !res.OK {
			return res
		}
	}
	return putNode(e, c.Node)
}

// Claim chooses the node that may create a group's first data directory.
type Claim struct {
	Group GroupID `json:"group"`
	Node  NodeID  `json:"node"`
}

// Kind implements Command.
func (Claim) Kind() string { return "claim" }

func (c Claim) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	switch {
	case !ok || !e.IsMember(c.Node, c.Group):
		return refuse("claim group %d: node %s is not a member", c.Group, c.Node)
	case g.SystemID != "":
		return refuse("group %d is initialised already", c.Group)
	}
	g.ClaimedBy = c.Node
	return e.store(g)
}

// Initialised records the system identifier and the first timeline of a group's data.
type Initialised struct {
	Group    GroupID  `json:"group"`
	Node     NodeID   `json:"node"`
	SystemID string   `json:"system_id"`
	Timeline Timeline `json:"timeline"`
}

// Kind implements Command.
func (Initialised) Kind() string { return "initialised" }

func (c Initialised) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	switch {
	case !ok:
		return refuse("group %d is not known", c.Group)
	case g.SystemID == c.SystemID && g.SystemID != "":
		return done
	case g.SystemID != "":
		return refuse("group %d has system identifier %s; the data directory of %s has %s and belongs to another "+
			"database cluster", c.Group, g.SystemID, e.Name(c.Node), c.SystemID)
	case g.ClaimedBy != c.Node:
		return refuse("group %d may be initialised by %s only", c.Group, e.Name(g.ClaimedBy))
	}
	g.SystemID, g.LastHolder = c.SystemID, c.Node
	stopAwaitingGroup(e, c.Group)
	g.Sync.Sets = []SyncSet{{}}
	// The first timeline counts as created by the zero epoch.
	g.Grants = []Grant{{Holder: c.Node, Timeline: c.Timeline}}
	return e.store(g, Event{Kind: EventInitialised, Node: c.Node, Timeline: c.Timeline})
}

// Origin describes a cluster that began with existing data: adopted, or copied from backups.
type Origin struct {
	// Awaited are the worker groups in the coordinator's metadata whose own data has not joined yet. They must not be
	// initialised empty.
	Awaited []GroupID `json:"awaited,omitempty"`
	Source  *Source   `json:"source,omitempty"` // Source is nil unless the cluster was created from backups.
}

// Source names the backups of another cluster from which this cluster was created.
type Source struct {
	Tool string `json:"tool"`
	Name string `json:"name"` // Name is a group's name in the repository; %g stands for its number.
	// Point is the WAL name of the restore point at which every group stops.
	Point string                 `json:"point,omitempty"`
	Parts map[GroupID]SourcePart `json:"parts,omitempty"`
}

// SourcePart says from which backup, and along which timeline, one group reaches Source.Point.
type SourcePart struct {
	Backup   string   `json:"backup"`
	Size     int64    `json:"size,omitempty"` // Size is in bytes.
	Timeline Timeline `json:"timeline"`
}

// NameOf returns a group's name in the repository.
func (s Source) NameOf(g GroupID) string {
	return strings.ReplaceAll(s.Name, "%g", strconv.Itoa(int(g)))
}

// AwaitsGroup reports whether the first node of a group has to bring its data.
func (o Origin) AwaitsGroup(g GroupID) bool { return slices.Contains(o.Awaited, g) }

// CheckBackupName returns an error if a copy of another cluster would use the original's name in the repository. The
// copy has the original's system identifiers, so the tool would accept its WAL and expire the original's backups.
func (o Origin) CheckBackupName(b Backups) error {
	if o.Source != nil && b.Name == o.Source.Name {
		return fmt.Errorf("backup_name %s belongs to the cluster that this one was copied from: choose another, or "+
			"leave it empty", b.Name)
	}
	return nil
}

// stopAwaitingGroup removes a group from Origin.Awaited.
func stopAwaitingGroup(e transition, g GroupID) {
	var left []GroupID
	for _, id := range e.Cluster.Origin.Awaited {
		if id != g {
			left = append(left, id)
		}
	}
	e.Cluster.Origin.Awaited = left
}

// checkAwaitedGroup limits an awaited group to one node until that node has announced its data. A second node could be
// chosen to run initdb.
func checkAwaitedGroup(e transition, n Node) Result {
	if !e.Cluster.Origin.AwaitsGroup(n.Group) {
		return done
	}
	for _, first := range e.Members(n.Group) {
		if first.ID != n.ID {
			return refuse("group %d waits for the data of %s: start matriarch there, then join this host with an "+
				"empty data directory", n.Group, first.Name)
		}
	}
	return done
}
