// Package upgrade decides the next safe step of an upgrade of Citus. It is pure.
//
// An upgrade has no recorded phase: each step follows from the versions that the servers have now, so an interrupted
// upgrade continues where it stopped. The target is the newest package that is installed on any host.
package upgrade

import (
	"cmp"
	"slices"

	"matriarch/fsm"
)

// Installation is the Citus installation of one server.
type Installation struct {
	fsm.CitusVersions

	Extensions []fsm.CitusExtension `json:"extensions,omitempty"` // in all databases; empty on a standby
}

// Server is what the decision knows about one PostgreSQL server.
type Server struct {
	Installation // zero if the server did not answer

	ID          fsm.NodeID
	Name        string
	Group       fsm.GroupID
	IsPrimary   bool
	IsCandidate bool // The server is a standby whose configuration allows a switchover to it.
}

// Cluster is the input of the decision.
type Cluster struct {
	Servers []Server
	// MayMoveShards is set if shards are moving, or if that could not be determined.
	MayMoveShards bool
}

// Kind says what a step does, or why no step is possible.
type Kind string

// These steps are actions, and name one server. Each action for a primary ends with the Update of its group's primary.
const (
	RestartStandby Kind = "restart_standby"
	RestartPrimary Kind = "restart_primary"
	Switchover     Kind = "switchover" // The step names the old primary.
	Update         Kind = "update"     // ALTER EXTENSION in every database of a primary
)

// These steps end a run without an error.
const (
	Install Kind = "install" // The operator must install the target package on the named hosts.
	// Done means that all versions agree. The step names the hosts on which the next upgrade would begin.
	Done Kind = "done"
)

// These steps are refusals. Each names the servers that cause it.
const (
	Downgrade         Kind = "downgrade"
	DifferentPackages Kind = "different_packages"
	Unreachable       Kind = "unreachable"
	NoPrimary         Kind = "no_primary"
	ShardsMove        Kind = "shards_move" // names no server
)

// Step is the result of the decision.
type Step struct {
	Kind    Kind
	Servers []Server
}

// IsAction reports whether Matriarch carries the step out.
func (s Step) IsAction() bool {
	return slices.Contains([]Kind{RestartStandby, RestartPrimary, Switchover, Update}, s.Kind)
}

// IsLike reports whether two actions do the same to the same server.
func (s Step) IsLike(o Step) bool { return s.Kind == o.Kind && slices.Equal(s.Names(), o.Names()) }

// Names returns the names of the step's servers.
func (s Step) Names() []string {
	names := []string{}
	for _, server := range s.Servers {
		names = append(names, server.Name)
	}
	return names
}

// rule is a row of the decision table. It applies if it matches at least one server.
type rule struct {
	kind Kind
	// isRepair marks a row for a primary that already refuses distributed queries. No shard move can finish then, so
	// the row does not wait for one.
	isRepair bool
	matches  func(facts, Server) bool
}

// rules is the decision table. The first row that applies gives the next step.
var rules = []rule{
	{Downgrade, false, func(_ facts, s Server) bool { return s.isDowngraded() }},
	{DifferentPackages, false, func(f facts, s Server) bool { return !f.hasPackage(s) && s.hasUnusedPackage() }},

	{RestartPrimary, true, func(_ facts, s Server) bool { return s.IsPrimary && s.IsMismatched() && s.NeedsRestart() }},
	{Update, true, func(_ facts, s Server) bool { return s.IsPrimary && s.IsMismatched() }},

	{Unreachable, false, func(_ facts, s Server) bool { return !s.isKnown() }},
	{NoPrimary, false, func(f facts, s Server) bool { _, ok := f.primaries[s.Group]; return !ok }},
	{RestartStandby, false, func(_ facts, s Server) bool { return !s.IsPrimary && s.NeedsRestart() }},

	// No primary changes before every group can follow, so that the groups differ only briefly.
	{Install, false, func(f facts, s Server) bool {
		return !s.IsPrimary && !f.hasPackage(s) && !f.hasPackage(f.primaries[s.Group])
	}},
	{Install, false, func(f facts, s Server) bool { return s.IsPrimary && !f.hasPackage(s) && !f.canSwitch[s.Group] }},

	{Update, false, func(f facts, s Server) bool { return f.isNextPrimary(s) && f.hasPackage(s) && !s.NeedsRestart() }},
	{RestartPrimary, false, func(f facts, s Server) bool { return f.isNextPrimary(s) && f.hasPackage(s) }},
	{Switchover, false, func(f facts, s Server) bool { return f.isNextPrimary(s) }},

	{Install, false, func(f facts, s Server) bool { return !f.hasPackage(s) }},
	{Done, false, func(f facts, s Server) bool { return !s.IsPrimary || len(f.servers) == len(f.primaries) }},
}

func (s Server) isKnown() bool { return s.Library != "" && s.Package != "" }

// isDowngraded reports whether the server's package is older than its library or than one of its extensions.
func (s Server) isDowngraded() bool {
	isNewer := func(e fsm.CitusExtension) bool { return e.Version.Compare(e.Available) > 0 }
	return s.isKnown() && (s.Package.CompareRelease(s.Library) < 0 || slices.ContainsFunc(s.Extensions, isNewer))
}

// hasUnusedPackage reports whether a restart or an update would change the server's versions.
func (s Server) hasUnusedPackage() bool { return s.NeedsRestart() || s.Extension.IsOutdated() }

// facts is what the rules need to know about the whole cluster.
type facts struct {
	servers   []Server // the workers by group, and then the coordinator
	target    fsm.CitusVersion
	primaries map[fsm.GroupID]Server
	canSwitch map[fsm.GroupID]bool // has every group
}

func newFacts(c Cluster) facts {
	f := facts{
		servers: slices.Clone(c.Servers), target: c.Target(),
		primaries: map[fsm.GroupID]Server{}, canSwitch: map[fsm.GroupID]bool{},
	}
	slices.SortFunc(f.servers, func(a, b Server) int {
		switch { // The coordinator, group 0, comes last.
		case a.Group == 0 && b.Group != 0:
			return 1
		case a.Group != 0 && b.Group == 0:
			return -1
		}
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Name, b.Name))
	})
	for _, s := range f.servers {
		f.canSwitch[s.Group] = f.canSwitch[s.Group] || s.IsCandidate
		if s.IsPrimary {
			f.primaries[s.Group] = s
		}
	}
	return f
}

func (f facts) hasPackage(s Server) bool { return s.Package.Compare(f.target) == 0 }

// isNextPrimary reports whether s is the first primary that does not run the target version yet.
func (f facts) isNextPrimary(s Server) bool {
	i := slices.IndexFunc(f.servers, f.isOldPrimary)
	return i >= 0 && f.servers[i].ID == s.ID
}

func (f facts) isOldPrimary(s Server) bool {
	return s.IsPrimary && (!f.hasPackage(s) || s.hasUnusedPackage())
}

// ArePrimariesUpgraded reports whether every group has a primary that runs the target version in all its databases.
func (c Cluster) ArePrimariesUpgraded() bool {
	f := newFacts(c)
	return len(f.primaries) == len(f.canSwitch) && !slices.ContainsFunc(f.servers, f.isOldPrimary)
}

// Target returns the version of the newest package on any server.
func (c Cluster) Target() (target fsm.CitusVersion) {
	for _, s := range c.Servers {
		if s.Package.Compare(target) > 0 {
			target = s.Package
		}
	}
	return target
}

// Next returns the next step of the upgrade.
func Next(c Cluster) Step {
	f := newFacts(c)
	for _, r := range rules {
		isOther := func(s Server) bool { return !r.matches(f, s) }
		step := Step{r.kind, slices.DeleteFunc(slices.Clone(f.servers), isOther)}
		switch {
		case len(step.Servers) == 0:
			continue
		case !step.IsAction():
			return step
		case c.MayMoveShards && !r.isRepair:
			return Step{Kind: ShardsMove}
		}
		return Step{r.kind, step.Servers[:1]}
	}
	return Step{Kind: Done}
}

// Preview returns the actions that Next will return if each of them succeeds, and the step that follows them.
func Preview(c Cluster) (actions []Step, last Step) {
	// Each action leaves one more server on the target version, so the loop ends.
	for last = Next(c); last.IsAction(); last = Next(c) {
		actions, c = append(actions, last), c.after(last)
	}
	return actions, last
}

// UpgradesAllPrimaries reports whether ArePrimariesUpgraded will be true once the actions have succeeded.
func (c Cluster) UpgradesAllPrimaries(actions []Step) bool {
	for _, action := range actions {
		c = c.after(action)
	}
	return c.ArePrimariesUpgraded()
}

// after returns the cluster as it is once the action has succeeded.
func (c Cluster) after(action Step) Cluster {
	c.Servers = slices.Clone(c.Servers)
	s := &c.Servers[slices.IndexFunc(c.Servers, func(s Server) bool { return s.ID == action.Servers[0].ID })]
	if s.IsPrimary && s.IsMismatched() { // Citus may have refused to say whether shards are moving.
		c.MayMoveShards = false
	}
	s.Installation = Installation{Library: s.Package, Package: s.Package}
	if action.Kind == Switchover {
		i := slices.IndexFunc(c.Servers, func(o Server) bool { return o.Group == s.Group && o.IsCandidate })
		c.Servers[i].IsPrimary = true
		c.Servers[i].IsCandidate = false
		s.IsPrimary = false
		s.IsCandidate = true
	}
	return c
}
