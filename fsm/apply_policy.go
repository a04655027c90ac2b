package fsm

import (
	"fmt"
	"slices"
	"strings"
)

func init() {
	register(refuseBadText, GroupSet{})
	register(sanitizeText, EligibleSet{})
}

func (c GroupSet) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok {
		return refuse("group %d is not known", c.Group)
	}
	if c.Mode != "" && !c.Mode.Known() {
		return refuse("mode %q: use quorum, on or off", c.Mode)
	}
	if c.SyncCount != nil && (*c.SyncCount < 1 || *c.SyncCount > MaxSyncCount) {
		return refuse("synchronous_node_count %d: 1 to %d", *c.SyncCount, MaxSyncCount)
	}
	if c.SyncLag != nil && *c.SyncLag < 0 {
		return refuse("maximum_lag_on_syncnode %d: bytes, or 0 for no limit", *c.SyncLag)
	}
	if c.Retired != nil && *c.Retired && c.Group == 0 {
		return refuse("group 0 is the coordinator: it cannot be retired")
	}
	e.replication(&g, c)
	e.sign(c.By, c.keys()...)
	if c.Paused != nil && g.Paused != *c.Paused {
		g.Paused = *c.Paused
		e.recordSwitch(g, g.Paused, EventFailoverOff, EventFailoverOn, c.By)
	}
	if c.Early != nil {
		g.NoEarly = !*c.Early
	}
	if c.Failsafe != nil && g.Failsafe != *c.Failsafe {
		g.Failsafe = *c.Failsafe
		e.recordSwitch(g, g.Failsafe, EventFailsafeOn, EventFailsafeOff, c.By)
	}
	if c.Sick != nil {
		g.NoSick = !*c.Sick
	}
	if c.Stay != nil {
		g.Stay = *c.Stay
	}
	if c.Retired != nil && g.Retired != *c.Retired {
		g.Retired = *c.Retired
		e.recordSwitch(g, g.Retired, EventRetired, EventReinstated, c.By)
	}
	e.Groups[c.Group] = g
	return done
}

// MaxSyncCount bounds synchronous_node_count.
const MaxSyncCount = 64

// replication changes how a group replicates. The holder's synchronous set follows, one joint change after the other.
func (e transition) replication(g *Group, c GroupSet) {
	before := g.Replication()
	*g = c.Replicating(*g)
	if after := g.Replication(); after != before {
		e.record(*g, Event{Kind: EventReplication, Before: before, After: after, By: c.By})
	}
}

// Replicating is the group as it replicates after the command.
func (c GroupSet) Replicating(g Group) Group {
	if c.Mode != "" {
		g.Mode = c.Mode
	}
	if c.Strict != nil {
		g.Strict = *c.Strict
	}
	if c.SyncCount != nil {
		g.SyncCount = *c.SyncCount
	}
	if c.SyncLag != nil {
		g.SyncLag = *c.SyncLag
	}
	return g
}

// Replication holds the settings that say how a group replicates.
type Replication struct {
	Mode      Mode  `json:"mode"`
	SyncCount int   `json:"sync_count"`
	Strict    bool  `json:"strict,omitempty"`
	SyncLag   int64 `json:"sync_lag,omitempty"`
}

// Replication returns the group's replication settings.
func (g Group) Replication() Replication {
	return Replication{g.Mode, g.Confirmers(), g.Strict, g.SyncLag}
}

// String lists the settings by the names that operators use.
func (r Replication) String() string {
	if r.Mode == Off {
		return "off"
	}
	text := fmt.Sprintf("%s, synchronous_node_count %d", r.Mode, r.SyncCount)
	if r.Strict {
		text += ", strict"
	}
	if r.SyncLag > 0 {
		text += fmt.Sprintf(", maximum_lag_on_syncnode %d", r.SyncLag)
	}
	return text
}

// apply takes members in. The set only grows while its holder lives, so that an old copy of it never has a node too many; and
// only a holder that has been promoted changes it, since no pledge is in force any more by then.
func (c EligibleSet) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := e.holderMayChange(g, c.Epoch); !res.OK {
		return res
	}
	if !g.Opened() {
		return refuse("group %d: epoch %s has not made its first synchronous commit yet", c.Group, c.Epoch)
	}
	if !g.Failsafe && g.Eligible == nil {
		return refuse("group %d: failsafe is off", c.Group)
	}
	nodes := NewPair(0, append(slices.Clone(c.Nodes), g.Eligible...)...).S
	if !slices.Contains(nodes, g.Lease.Holder) {
		return refuse("group %d: the primary itself must be among those that may take over", c.Group)
	}
	for _, id := range nodes {
		if n, ok := e.Nodes[id]; !ok || n.Group != c.Group {
			return refuse("group %d: %s is not a member", c.Group, e.Name(id))
		}
	}
	g.Eligible = nodes
	e.Groups[c.Group] = g
	return done
}

func (e transition) names(ids []NodeID) string {
	var out []string
	for _, id := range ids {
		out = append(out, e.Name(id))
	}
	return strings.Join(out, ", ")
}
