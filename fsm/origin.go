package fsm

import "slices"

// Origin describes a cluster that began with existing data: adopted, or copied from backups.
type Origin struct {
	// Awaited are the worker groups that the coordinator's data names and whose own data has not joined yet. They must not begin empty.
	Awaited []GroupID `json:"awaited,omitempty"`
}

// Awaits reports whether the first node of a group has to bring its data.
func (o Origin) Awaits(g GroupID) bool { return slices.Contains(o.Awaited, g) }

// HowToJoin is the command that brings an awaited group.
func (o Origin) HowToJoin(GroupID) string {
	return "'matriarch join --adopt' on the host of its primary"
}

// arrived ends the wait for a group.
func (e entry) arrived(g GroupID) {
	var left []GroupID
	for _, id := range e.Cluster.Origin.Awaited {
		if id != g {
			left = append(left, id)
		}
	}
	e.Cluster.Origin.Awaited = left
}

// mayEnter keeps an awaited group to one node until that node has announced its data: a second one could be chosen to run initdb.
func (e entry) mayEnter(n Node) Result {
	if !e.Cluster.Origin.Awaits(n.Group) {
		return done
	}
	for _, first := range e.Members(n.Group) {
		if first.ID != n.ID {
			return refuse("group %d waits for the data of %s: start matriarch there, then join this host with an empty data directory", n.Group, first.Name)
		}
	}
	return done
}
