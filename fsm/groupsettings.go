package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

func init() { register(refuseBadText, GroupSet{}) }

// GroupSet is the command that changes some of a group's settings, or retires the group.
type GroupSet struct {
	Group  GroupID       `json:"group"`
	Values SettingValues `json:"values,omitempty"` // The keys are those of GroupSettings.
	// Retired, if true, removes a worker group from the Citus metadata. If false, it adds the group again. Before
	// retiring a group, the proposer must have checked that the group has no shards. Retiring a retired group only
	// updates Group.RetiredAt.
	Retired *bool `json:"retired,omitempty"`
	// Lost, if true, abandons the data of a worker group that has no primary. This cannot be undone.
	Lost bool   `json:"lost,omitempty"`
	By   Author `json:"by,omitzero"`
}

// Kind implements Command.
func (GroupSet) Kind() string { return "group_set" }

// since returns the lowest protocol version that knows all settings in the command.
func (c GroupSet) since() int { return GroupSettings(&Group{}).requiredProtocol(c.Values) }

// Assign validates an assignment of the form KEY=VALUE and adds it to the command. It also accepts the key "paused",
// which is Patroni's word for the opposite of automatic_failover.
func (c *GroupSet) Assign(assignment string) error {
	if value, ok := strings.CutPrefix(assignment, "paused="); ok {
		assignment = AutomaticFailover + "=" + cmp.Or(map[string]string{"true": "false", "false": "true"}[value], value)
	}
	if err := GroupSettings(&Group{}).Assign(assignment); err != nil {
		return err
	}
	key, value, _ := strings.Cut(assignment, "=")
	c.Values = cloneWith(c.Values, strings.TrimSpace(key), strings.TrimSpace(value))
	return nil
}

// SetValues validates the command's settings and stores them in the group. After an error, some of the settings may
// have been stored.
func (c GroupSet) SetValues(g *Group) error {
	for _, key := range slices.Sorted(maps.Keys(c.Values)) {
		if err := GroupSettings(g).Set(key, c.Values[key]); err != nil {
			return err
		}
	}
	return nil
}

func (c GroupSet) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok {
		return refuse("group %d does not exist", c.Group)
	}
	before := g
	if err := c.SetValues(&g); err != nil {
		return refuse("%v", err)
	}
	if active := e.Cluster.ActiveProtocol; active < StrictAutoProtocol {
		if c.Values["strict"] == StrictAuto {
			return (&ProtocolError{"strict=auto", StrictAutoProtocol, active}).Refusal()
		}
		g.StrictOff = false // Under this protocol, false only restores the default.
	}
	if c.Retired != nil && *c.Retired && c.Group == 0 {
		return refuse("cannot retire group 0, because it is the coordinator")
	}
	// With one group, a site failover needs no point. It could then promote a coordinator without the moved shards.
	isLost := c.Lost || g.Lost && e.Cluster.ActiveProtocol > 1
	if c.Retired != nil && *c.Retired && !isLost && len(e.StandbyNodes()) > 0 &&
		slices.Equal(e.ActiveGroups(), []GroupID{0, c.Group}) {
		return refuse("cannot retire the last worker group while the cluster has a standby site")
	}
	if c.Retired != nil && !*c.Retired && g.Lost {
		return refuse("cannot add group %d again, because its data was abandoned", c.Group)
	}
	if c.Lost && !g.Lost {
		if err := g.CheckCanBeLost(); err != nil {
			return refuse("%v", err)
		}
		g.Lost = true
		e.record(g, Event{Kind: EventDataAbandoned, By: c.By})
	}
	if _, setsStrict := c.Values["strict"]; setsStrict {
		g.StrictPending = false
	}
	if c.Values["strict"] == StrictAuto {
		g = e.applyStrictAuto(g)
	}
	for key := range c.Values {
		e.recordAuthor(GroupKey(c.Group, key), c.By)
	}
	if g.Replication() != before.Replication() { // The primary then adapts its synchronous set.
		e.record(g, Event{Kind: EventReplication, Before: before.Replication(), After: g.Replication(), By: c.By})
	}
	if g.AutoFailoverOff != before.AutoFailoverOff {
		e.recordSwitch(g, g.AutoFailoverOff, EventFailoverOff, EventFailoverOn, c.By)
	}
	if g.Failsafe != before.Failsafe {
		e.recordSwitch(g, g.Failsafe, EventFailsafeOn, EventFailsafeOff, c.By)
	}
	if c.Retired != nil && *c.Retired {
		g.RetiredAt = e.at
	} else if c.Retired != nil && g.Retired { // The group's WAL has no restore points since its retirement.
		dropAbandonedPoints(e, Restore{To: g.RetiredAt, Since: g.RetiredAt})
		g.RetiredAt = time.Time{}
	}
	if c.Retired != nil && g.Retired != *c.Retired {
		g.Retired = *c.Retired
		e.recordSwitch(g, g.Retired, EventRetired, EventReinstated, c.By)
	}
	return e.store(g)
}

// newGroupLikeWorkers returns a new group with the settings that all worker groups share. It does not inherit mode=off,
// strict=false or a pause of automatic failover. It inherits strict=true only later, because that would block the
// group's registration, and then the whole cluster's DDL, until it has a standby.
func (s *State) newGroupLikeWorkers(id GroupID) Group {
	g := s.Cluster.Settings.NewGroup(id)
	var shared SettingValues
	for _, worker := range s.Groups {
		if worker.ID == 0 || worker.Retired {
			continue
		}
		own := SettingValues(GroupSettings(&worker).Values())
		if shared == nil {
			shared = own
			g.StrictPending = s.Cluster.ActiveProtocol >= strictPendingProtocol
		}
		g.StrictPending = g.StrictPending && (worker.Strict || worker.StrictPending)
		maps.DeleteFunc(shared, func(key, value string) bool {
			keepsDefault := key == "mode" && worker.Mode == Off || key == AutomaticFailover || key == "strict"
			return keepsDefault || value != own[key]
		})
	}
	_ = GroupSet{Values: shared}.SetValues(&g) // The values of other groups are valid.
	return g
}

// strictPendingProtocol is the first protocol version in which a new group inherits strict=true.
const strictPendingProtocol = 4

// inheritStrict makes a new group strict if that is pending, and if its confirmed synchronous set permits it.
func inheritStrict(e transition, g *Group) {
	if !g.StrictPending || g.Sync.Target().K < g.RequiredStandbys() {
		return
	}
	before := g.Replication()
	g.Strict, g.StrictPending = true, false
	e.record(*g, Event{Kind: EventReplication, Before: before, After: g.Replication()})
}

// CheckCanBeLost returns an error if the group's state does not allow an operator to abandon its data.
func (g Group) CheckCanBeLost() error {
	var reason string
	switch {
	case g.ID == 0:
		reason = "it is the coordinator"
	case g.SystemID == "":
		reason = "it has no data yet"
	case g.Restore != nil:
		reason = "a restore is in progress"
	case g.Maintenance != nil:
		reason = "it is in maintenance mode, in which its primary may run without an agent"
	case g.HasHolder():
		reason = "the lease of its primary has not expired yet"
	default:
		return nil
	}
	return fmt.Errorf("cannot abandon the data of group %d: %s", g.ID, reason)
}

// Replication holds the settings that say how a group replicates.
type Replication struct {
	Mode      Mode  `json:"mode"`
	SyncCount int   `json:"sync_count"`
	Strict    bool  `json:"strict,omitempty"`
	SyncLag   int64 `json:"sync_lag,omitempty"`
	StrictOff bool  `json:"strict_off,omitempty" since:"4"`
}

// Replication returns the group's replication settings.
func (g Group) Replication() Replication {
	return Replication{g.Mode, g.RequiredStandbys(), g.Strict, g.SyncLag, g.StrictOff}
}

// String lists the settings by the names that operators use.
func (r Replication) String() string {
	if r.Mode == Off {
		return "asynchronous"
	}
	text := fmt.Sprintf("%s, synchronous_node_count %d", r.Mode, r.SyncCount)
	if r.Strict {
		text += ", strict"
	}
	if r.StrictOff {
		text += ", strict=false"
	}
	if r.SyncLag > 0 {
		text += fmt.Sprintf(", maximum_lag_on_syncnode %d", r.SyncLag)
	}
	return text
}
