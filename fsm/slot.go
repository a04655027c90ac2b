package fsm

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

func init() {
	register(refuseBadText, SlotPut{})
	register(sanitizeText, SlotCreated{}, SlotClearUnsafe{}, SlotsObserved{})
	register(keepText, SlotDrop{})
}

// Slot is a replication slot that Matriarch keeps on the group's primary across every change of primary. An operator
// adds and drops a permanent slot. Any other logical slot is listed while it exists (design/servers.md#logical-slots).
type Slot struct {
	Name     string   `json:"name"`
	Type     SlotType `json:"type"`
	Database string   `json:"database,omitempty"` // Only a logical slot has a database and a plugin.
	Plugin   string   `json:"plugin,omitempty"`
	// Created means that a primary has created the slot. If a logical slot is lost afterwards, it is created again only
	// on an operator's request, because its consumer would silently miss changes.
	Created bool `json:"created,omitempty"`
	Dropped bool `json:"dropped,omitempty"` // Every member drops the slot once it is inactive.
	// Gone means that the primary has dropped the slot. A later slot of the same name is not dropped there.
	Gone bool `json:"gone,omitempty"`
	// Failover is the slot's flag on the primary. PostgreSQL itself copies such a slot to the standbys.
	Failover bool `json:"failover,omitempty"`

	// Unsafe is set while the consumer of a logical slot may have missed changes after a change of primary.
	Unsafe *SlotFork `json:"unsafe,omitempty"`
}

// SlotType is PostgreSQL's slot_type.
type SlotType string

// These are the types of slots.
const (
	Physical SlotType = "physical"
	Logical  SlotType = "logical"
)

// MaxSlots limits the number of a group's permanent slots, including the dropped ones.
const MaxSlots = 32

// SlotPut is the command that adds a permanent replication slot to a group, or resets an existing slot.
type SlotPut struct {
	Group GroupID `json:"group"`
	Slot  Slot    `json:"slot"`
	Reset bool    `json:"reset,omitempty"` // Reset asks to create a lost slot again. Its consumer must start over.
}

// Kind implements Command.
func (SlotPut) Kind() string { return "slot_put" }

func (c SlotPut) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok {
		return refuse("group %d does not exist", c.Group)
	}
	if err := c.Slot.Check(); err != nil {
		return refuse("%s", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	c.Slot = Slot{Name: c.Slot.Name, Type: c.Slot.Type, Database: c.Slot.Database, Plugin: c.Slot.Plugin}
	other, isOther := findSlot(g.OtherSlots, c.Slot.Name)
	if isOther {
		c.Slot.Created = !c.Reset
		c.Slot.Failover, c.Slot.Unsafe = other.Failover, other.Unsafe
		g.OtherSlots = withoutSlot(g.OtherSlots, other.Name)
		g.Slots = withoutSlot(g.Slots, other.Name) // An earlier slot of that name may have been dropped.
	}
	slots := slices.Clone(g.Slots)
	i := slices.IndexFunc(slots, func(s Slot) bool { return s.Name == c.Slot.Name })
	switch {
	case isOther && !other.hasSameDefinition(c.Slot):
		return refuse("slot %s already exists with a different definition:\nHINT: give only its name", other)
	case i >= 0 && !slots[i].Dropped && !slots[i].hasSameDefinition(c.Slot):
		return refuse("permanent slot %s already exists with a different definition:\nHINT: drop it first", slots[i])
	case i >= 0 && !slots[i].Dropped && !c.Reset:
		return refuse("permanent slot %s already exists", slots[i])
	case i < 0 && c.Reset && !isOther:
		return refuse("slot %s is not a permanent slot%s", c.Slot.Name, e.Label(c.Group).Of())
	case i >= 0:
		if slots[i].hasSameDefinition(c.Slot) { // The slot stays marked as unsafe until the primary has dropped it.
			c.Slot.Unsafe = slots[i].Unsafe
		}
		slots[i] = c.Slot
	default:
		slots = makeRoomForSlot(slots)
		if len(slots) >= MaxSlots {
			return refuse("%s already has the maximum of %d permanent slots:\nHINT: drop one first", e.Label(c.Group),
				MaxSlots)
		}
		slots = append(slots, c.Slot)
	}
	g.Slots = slots
	event := Event{Kind: EventSlotAdded, Slot: &c.Slot}
	if c.Reset {
		event.Kind = EventSlotReset
	}
	return e.store(g, event)
}

// SlotDrop is the command that marks a permanent slot as dropped, so that all members drop it. It also accepts an
// unmanaged slot that is unsafe, or that a member reports as unused.
type SlotDrop struct {
	Group GroupID `json:"group"`
	Name  string  `json:"name"`
}

// Kind implements Command.
func (SlotDrop) Kind() string { return "slot_drop" }

func (c SlotDrop) apply(e transition) Result {
	if e.MayDropOtherSlot(c.Group, c.Name) {
		g, slot := e.Groups[c.Group], Slot{Name: c.Name, Dropped: true}
		g.Slots = append(makeRoomForSlot(withoutSlot(g.Slots, c.Name)), slot)
		g.OtherSlots = withoutSlot(g.OtherSlots, c.Name)
		if len(g.Slots) > MaxSlots {
			return refuse("%s has the maximum of %d permanent slots:\nHINT: drop slot %s with SQL",
				e.Label(c.Group), MaxSlots,
				c.Name)
		}
		return e.store(g, Event{Kind: EventSlotDropped, Slot: &slot})
	}
	return changeSlot(e, c.Group, c.Name, func(s *Slot) {
		s.Dropped = true
		e.record(e.Groups[c.Group], Event{Kind: EventSlotDropped, Slot: new(*s)})
	})
}

// MayDropOtherSlot reports whether the group has a slot of that name that is not permanent, and is unsafe or unused.
func (s *State) MayDropOtherSlot(g GroupID, name string) bool {
	if other, _ := findSlot(s.Groups[g].OtherSlots, name); other.IsUnsafe() {
		return true
	}
	slot, isListed := findSlot(s.Groups[g].Slots, name)
	_, hasGroup := s.Groups[g]
	return hasGroup && (!isListed || slot.Gone) && Slot{Name: name}.checkName() == nil &&
		slices.ContainsFunc(s.Members(g), func(n Node) bool {
			return n.Report.Conditions.AboutSlot(name).Has(UnmanagedSlotIdle, UnmanagedSlotLost)
		})
}

// SlotCreated is the command that records that a primary has created a permanent slot.
type SlotCreated struct {
	Group GroupID `json:"group"`
	Name  string  `json:"name"`
}

// Kind implements Command.
func (SlotCreated) Kind() string { return "slot_created" }

func (c SlotCreated) apply(e transition) Result {
	return changeSlot(e, c.Group, c.Name, func(s *Slot) { s.Created = true })
}

// hasSameDefinition reports whether two slots have the same name, type, database and plugin.
func (s Slot) hasSameDefinition(o Slot) bool {
	return s.Name == o.Name && s.Type == o.Type && s.Database == o.Database && s.Plugin == o.Plugin
}

// String returns the slot's name and definition.
func (s Slot) String() string {
	if s.Type == "" { // The slot was never permanent.
		return s.Name
	}
	if s.Type == Physical {
		return s.Name + " (physical)"
	}
	return fmt.Sprintf("%s (logical, database %s, plugin %s)", s.Name, s.Database, s.Plugin)
}

// HasCopiedSlots reports whether the group has logical slots of which its standbys keep copies.
func (g Group) HasCopiedSlots() bool {
	return g.HasFailoverSlots() ||
		slices.ContainsFunc(g.ListSlots(), func(s Slot) bool { return s.Type == Logical && !s.IsForTableSync() })
}

var tableSyncSlotName = regexp.MustCompile(`^pg_\d+_sync_\d+_\d+$`)

// IsForTableSync reports whether a subscription uses the slot only while it copies one table.
func (s Slot) IsForTableSync() bool { return tableSyncSlotName.MatchString(s.Name) }

// HasFailoverSlots reports whether the group has slots that PostgreSQL copies to the standbys.
func (g Group) HasFailoverSlots() bool {
	return slices.ContainsFunc(g.ListSlots(), func(s Slot) bool { return s.Failover })
}

// ListSlots returns the group's permanent slots and its other logical slots, without the dropped ones.
func (g Group) ListSlots() []Slot {
	return slices.DeleteFunc(slices.Concat(g.Slots, g.OtherSlots), func(s Slot) bool { return s.Dropped })
}

// ListLogicalSlots returns the names of the logical slots that the group's primary is known to have.
func (g Group) ListLogicalSlots() (names []string) {
	for _, s := range g.ListSlots() {
		if s.Type == Logical && s.Created && !s.WasLost() {
			names = append(names, s.Name)
		}
	}
	return names
}

// SlotCopiesProtocol is the first protocol version whose standbys copy all logical slots.
const SlotCopiesProtocol = 4

// ListUnprotectedSlots returns the names of the given logical slots that have no copies before SlotCopiesProtocol.
func (g Group) ListUnprotectedSlots(slots []Slot) (names []string) {
	for _, s := range slots {
		permanent, isListed := findSlot(g.Slots, s.Name)
		other, _ := findSlot(g.OtherSlots, s.Name)
		if s.Type == Logical && !s.WasLost() && (!isListed || permanent.Gone) && !other.Failover {
			names = append(names, s.Name)
		}
	}
	return names
}

func findSlot(slots []Slot, name string) (_ Slot, exists bool) {
	if i := slices.IndexFunc(slots, func(s Slot) bool { return s.Name == name }); i >= 0 {
		return slots[i], true
	}
	return Slot{}, false
}

func withoutSlot(slots []Slot, name string) []Slot {
	return slices.DeleteFunc(slices.Clone(slots), func(s Slot) bool { return s.Name == name })
}

// MaxOtherSlots limits Group.OtherSlots, to which any role with the attribute REPLICATION can add.
const MaxOtherSlots = 1000

// formerMaxOtherSlots replaces MaxOtherSlots before SlotCopiesProtocol.
const formerMaxOtherSlots = 100

// ListExcessSlots returns the names of the given logical slots for which the group's list has no room.
func (g Group) ListExcessSlots(slots []Slot) (names []string) {
	if len(g.OtherSlots) < MaxOtherSlots {
		return nil
	}
	listed := g.ListSlots()
	for _, s := range slots {
		if _, isListed := findSlot(listed, s.Name); s.Type == Logical && !isListed && !s.IsForTableSync() {
			names = append(names, s.Name)
		}
	}
	return names
}

func describeExcessSlots(names string) string {
	return fmt.Sprintf("at most %d logical slots are copied, so a change of primary would lose these: %s; drop unused "+
		"slots", MaxOtherSlots, names)
}

// SlotsObserved is the command with which a primary reports all its slots, except those of Matriarch and Citus.
type SlotsObserved struct {
	Group GroupID `json:"group"`
	Epoch Epoch   `json:"epoch"`
	Slots []Slot  `json:"slots,omitempty"`
}

// Kind implements Command.
func (SlotsObserved) Kind() string { return "slots_observed" }

func (c SlotsObserved) apply(e transition) Result {
	g := e.Groups[c.Group]
	if r := checkLeaseHolder(e, g, c.Epoch); !r.OK {
		return r
	}
	next := c.update(g, e.Cluster.ActiveProtocol)
	for i, s := range next.Slots {
		if s.WasLost() && !g.Slots[i].WasLost() {
			e.record(g, Event{Kind: EventSlotLost, Subject: s.Name})
		}
	}
	return e.store(next)
}

// Changes reports whether the command would change the group's slots.
func (c SlotsObserved) Changes(g Group, activeProtocol int) bool {
	c.Slots = slices.Clone(c.Slots)
	sanitizeStrings(reflect.ValueOf(&c).Elem()) // The state has the sanitized names of databases.
	next := c.update(g, activeProtocol)
	return !slices.Equal(g.Slots, next.Slots) || !slices.Equal(g.OtherSlots, next.OtherSlots)
}

// update returns the group with the observed slots. A permanent slot that has disappeared is lost. Another one is
// forgotten unless it is unsafe, because its consumer may drop it at any time.
func (c SlotsObserved) update(g Group, activeProtocol int) Group {
	g.Slots = slices.Clone(g.Slots)
	for i, s := range g.Slots {
		observed, exists := findSlot(c.Slots, s.Name)
		g.Slots[i].Failover = observed.Failover
		// The drop of a slot that was never permanent is not repeated, because a consumer may be using it again.
		g.Slots[i].Gone = s.Gone || s.Dropped && (!exists || s.Type == "")
		if s.Type == Logical && s.Created && !s.Dropped && !exists && !s.WasLost() {
			g.Slots[i].Unsafe = &SlotFork{Epoch: c.Epoch, Lost: true}
		}
	}
	limit := MaxOtherSlots
	if activeProtocol < SlotCopiesProtocol {
		limit = formerMaxOtherSlots
	}
	var others []Slot
	for _, s := range slices.Concat(g.OtherSlots, c.Slots) {
		observed, _ := findSlot(c.Slots, s.Name)
		permanent, isPermanent := findSlot(g.Slots, s.Name)
		_, isListed := findSlot(others, s.Name)
		isOther := observed.Type == Logical && (!isPermanent || permanent.Gone)
		if (isOther || s.IsUnsafe()) && !isListed && len(others) < limit {
			if isOther {
				s.Database, s.Plugin = observed.Database, observed.Plugin
			}
			s.Created = true
			s.Failover = observed.Failover
			others = append(others, s)
		}
	}
	g.OtherSlots = others
	return g
}

// makeRoomForSlot removes the oldest dropped slot from the list if the list has reached MaxSlots.
func makeRoomForSlot(slots []Slot) []Slot {
	if i := slices.IndexFunc(slots, func(s Slot) bool { return s.Dropped }); i >= 0 && len(slots) >= MaxSlots {
		return slices.Delete(slots, i, i+1)
	}
	return slots
}

// changeSlot applies change to a copy of a slot that is not dropped, and stores the result.
func changeSlot(e transition, id GroupID, name string, change func(*Slot)) Result {
	g, ok := e.Groups[id]
	if !ok {
		return refuse("group %d does not exist", id)
	}
	slots := &g.Slots
	if other, _ := findSlot(g.OtherSlots, name); other.IsUnsafe() {
		slots = &g.OtherSlots
	}
	i := slices.IndexFunc(*slots, func(s Slot) bool { return s.Name == name && !s.Dropped })
	if i < 0 {
		return refuse("slot %s is not a permanent slot%s", name, e.Label(id).Of())
	}
	*slots = slices.Clone(*slots)
	change(&(*slots)[i])
	return e.store(g)
}
