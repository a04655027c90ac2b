package fsm

import (
	"maps"
	"slices"

	"matriarch/internal/util/message"
)

func init() {
	register(refuseBadText, Bootstrap{})
	register(sanitizeText, Claim{}, Initialised{})
}

// Bootstrap is the first command in a cluster's Raft log. It sets the cluster's id and settings, and adds the first
// node.
type Bootstrap struct {
	ClusterID   string      `json:"cluster_id"`
	Incarnation uint64      `json:"incarnation"`
	Settings    Settings    `json:"settings"`
	Node        Node        `json:"node"`
	Token       *Token      `json:"token,omitempty"`
	Origin      Origin      `json:"origin,omitzero"`
	Init        InitOptions `json:"init,omitzero"`
	// Adopted has the parameters and access rules of the server that the first node takes over.
	Adopted Parameters `json:"adopted,omitzero"`
	// Declared has the access rules that apply to all servers from their first start. It excludes Adopted.
	Declared Parameters `json:"declared,omitzero"`
	// DeclaredSettings has the keys of the settings that come from a declaration; see DeclarationRecord.
	DeclaredSettings []string `json:"declared_settings,omitempty"`
	// PatroniScope names the Patroni cluster that this cluster will take over, if any.
	PatroniScope string `json:"patroni_scope,omitempty"`
}

// Kind implements Command.
func (Bootstrap) Kind() string { return "bootstrap" }

func (c Bootstrap) apply(e transition) Result {
	if e.Cluster.ID != "" {
		return refuse("cluster %s is already bootstrapped", e.Cluster.ID)
	}
	if err := c.Init.Validate(); err != nil {
		return refuse("%s", err)
	}
	e.Cluster = Cluster{
		ID: c.ClusterID, Incarnation: c.Incarnation, ActiveProtocol: c.Node.Protocol,
		Settings: c.Settings, Origin: c.Origin, Init: c.Init, Sites: Sites{Active: c.Node.Site},
		Declaration: DeclarationRecord{Settings: c.DeclaredSettings, HasHBA: len(c.Declared.HBA) > 0},
	}
	if c.PatroniScope != "" {
		e.Cluster.Takeover = Takeover{Stage: TakeoverPrepared, Scope: c.PatroniScope}
	}
	if c.Token != nil {
		if res := (TokenPut{*c.Token}).apply(e); !res.OK {
			return res
		}
	}
	if res := putNode(e, c.Node); !res.OK {
		return res
	}
	if len(c.Declared.HBA) > 0 {
		return putBaseline(e, ClusterScope, c.Declared)
	}
	return putAdoptedParameters(e, c.Node.Group, c.Adopted)
}

// putAdoptedParameters stores the parameters and access rules of an adopted server, unless there are none. With Citus
// they apply only to the server's group, because values such as archive_command differ between groups. Worker groups
// that are created later get the coordinator's libraries, sslmode and access rules, since the defaults are weaker.
func putAdoptedParameters(e transition, g GroupID, adopted Parameters) Result {
	adopted = Parameters{Values: adopted.Values, HBA: adopted.HBA, Ident: adopted.Ident}
	switch {
	case adopted.Equal(Parameters{}):
		return done
	case !e.Cluster.Settings.Citus:
		return putBaseline(e, ClusterScope, adopted)
	case g == 0:
		inherited := Parameters{Values: maps.Clone(adopted.Values), HBA: adopted.HBA, Ident: adopted.Ident}
		maps.DeleteFunc(inherited.Values, func(name, _ string) bool {
			return name != "shared_preload_libraries" && name != "citus.node_conninfo"
		})
		if res := putBaseline(e, WorkersScope, inherited); !res.OK {
			return res
		}
	case len(adopted.Ident) == 0 && len(e.Cluster.Parameters.Scopes[WorkersScope].Ident) > 0:
		adopted.Ident = []string{"# no mappings"} // An empty list would inherit the coordinator's.
	}
	return putBaseline(e, GroupScope(g), adopted)
}

// putBaseline stores the parameters of a scope as if the scope had always had them, so that no rollback removes them.
func putBaseline(e transition, scope Scope, p Parameters) Result {
	all := &e.Cluster.Parameters
	res := ParametersPut{Scope: scope, Base: all.Revision, Parameters: p, By: Author{Kind: AuthorMatriarch}}.apply(e)
	if !res.OK {
		return res
	}
	all.Changes = slices.Clone(all.Changes)
	for i, change := range all.Changes {
		if change.Scope == scope {
			all.Changes[i].Previous = all.Scopes[scope]
		}
	}
	return done
}

// Claim is the command that chooses the node which may create a group's first data directory.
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
		return refuse("cannot initialize %s: node %s is not a member", e.Label(c.Group), c.Node)
	case g.SystemID != "":
		return refuse("%s is already initialized", e.Label(c.Group))
	}
	g.ClaimedBy = c.Node
	return e.store(g)
}

// Initialised is the command that records the system identifier and the first timeline of a group's first data
// directory.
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
		return refuse("group %d does not exist", c.Group)
	case g.SystemID == c.SystemID && g.SystemID != "":
		return done
	case g.SystemID != "":
		return refuse("%s has system identifier %s;"+
			"\nDETAIL: the data directory of %s has %s and belongs to another database cluster",
			e.Label(c.Group), g.SystemID, e.Name(c.Node), c.SystemID)
	case g.ClaimedBy != c.Node:
		return refuse("%s can only be initialized by node %s", e.Label(c.Group), e.Name(g.ClaimedBy))
	}
	g.SystemID, g.LastHolder = c.SystemID, c.Node
	stopAwaitingGroup(e, c.Group)
	g.Sync.Sets = []SyncSet{{}}
	// The first timeline counts as created by the zero epoch.
	g.Grants = []Grant{{Holder: c.Node, Timeline: c.Timeline}}
	return e.store(g, Event{Kind: EventInitialised, Node: c.Node, Timeline: c.Timeline})
}

// Origin describes how a cluster began with existing data: by adopting running servers, or by restoring another
// cluster's backups.
type Origin struct {
	// Awaited lists the worker groups that the coordinator's Citus metadata names, but whose existing data has not
	// joined the cluster yet. These groups must not be created with initdb.
	Awaited []GroupID `json:"awaited,omitempty"`
	Source  *Source   `json:"source,omitempty"` // Source is nil unless the cluster was created from backups.
}

// Source names the backups of another cluster from which this cluster was created.
type Source struct {
	Tool string `json:"tool"`
	Name string `json:"name"` // Name has the format of the setting backup_name.
	// Point is the name, as written in the WAL, of the restore point at which every group's recovery stops.
	Point string                 `json:"point,omitempty"`
	Parts map[GroupID]SourcePart `json:"parts,omitempty"`
}

// SourcePart describes how one group of a new cluster is restored from another cluster's backups. It names the base
// backup and the recovery target timeline.
type SourcePart struct {
	Backup   string   `json:"backup"`
	Size     int64    `json:"size,omitempty"` // Size is in bytes.
	Timeline Timeline `json:"timeline"`
}

// NameOf returns a group's name in the repository.
func (s Source) NameOf(g GroupID) string { return expandBackupName(s.Name, g) }

// AwaitsGroup reports whether a worker group belongs to the adopted or restored cluster, but has not brought its data
// yet. The first node that joins such a group has to bring the existing data instead of running initdb.
func (o Origin) AwaitsGroup(g GroupID) bool { return slices.Contains(o.Awaited, g) }

// CheckBackupName returns an error if this cluster was created from another cluster's backups, and the settings would
// store new backups under that cluster's name in the repository. The backup tool cannot distinguish the two clusters,
// because they have the same system identifiers. It would accept this cluster's WAL and expire the other cluster's
// backups.
func (o Origin) CheckBackupName(settings Backups) error {
	if o.Source == nil {
		return nil
	}
	for _, g := range append(slices.Sorted(maps.Keys(o.Source.Parts)), 0) {
		if name := o.Source.NameOf(g); expandBackupName(settings.Name, g) == name {
			return message.Errorf("backup_name %s is used by the cluster that this one was restored from:"+
				"\nHINT: choose another name, or leave it empty", name)
		}
	}
	return nil
}

// stopAwaitingGroup removes a group from the list of worker groups that still have to join with their existing data.
func stopAwaitingGroup(e transition, g GroupID) {
	var left []GroupID
	for _, id := range e.Cluster.Origin.Awaited {
		if id != g {
			left = append(left, id)
		}
	}
	e.Cluster.Origin.Awaited = left
}

// checkAwaitedGroup refuses to add a second node to a worker group while the group's first node has not yet registered
// its existing data. The Raft leader could otherwise choose the second node to initialize the group with initdb.
func checkAwaitedGroup(e transition, n Node) Result {
	if !e.Cluster.Origin.AwaitsGroup(n.Group) {
		return done
	}
	for _, first := range e.Members(n.Group) {
		if first.ID != n.ID {
			return refuse("%s is waiting for the data of node %s:"+
				"\nHINT: start matriarch there, then join this host with an empty data directory",
				e.Label(n.Group), first.Name)
		}
	}
	return done
}
