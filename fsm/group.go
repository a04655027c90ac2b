package fsm

import (
	"maps"
	"slices"
	"time"
)

// Mode is a group's replication mode: synchronous by quorum, synchronous by priority, or asynchronous.
type Mode string

// These are the replication modes.
const (
	Quorum Mode = "quorum" // synchronous_standby_names = 'ANY k (S)'
	On     Mode = "on"     // synchronous_standby_names = 'FIRST k (S)', ordered by priority
	Off    Mode = "off"    // asynchronous
)

// Group is a primary with its standbys. In a Citus cluster, the coordinator and each worker are separate groups.
type Group struct {
	ID GroupID `json:"id"`

	// These fields are the group's settings. The function GroupSettings has the key and the help text of each.
	Mode             Mode  `json:"mode"`
	Strict           bool  `json:"strict,omitempty"`
	SyncCount        int   `json:"synchronous_node_count,omitempty"`
	SyncLag          int64 `json:"maximum_lag_on_syncnode,omitempty"`
	AutoFailoverOff  bool  `json:"auto_failover_off,omitempty"`
	EarlyFailoverOff bool  `json:"early_failover_off,omitempty"`
	KeepUnhealthy    bool  `json:"keep_unhealthy,omitempty"`
	Failsafe         bool  `json:"failsafe,omitempty"`
	StayOnCrash      bool  `json:"stay_on_crash,omitempty"`
	// AwaitsStandby means that strict=auto took effect while the primary committed alone, or that a major upgrade has
	// left the group without a standby. The next confirmed synchronous set with a standby clears it.
	AwaitsStandby bool `json:"awaits_standby,omitempty" since:"4"`
	// StrictOff means strict=false. If neither this field nor Strict is set, strict has its default.
	StrictOff bool `json:"strict_off,omitempty" since:"4"`

	// FailoverAt is the time of the last failover, even if the same member won it again, or of the last switchover from
	// an unhealthy primary.
	FailoverAt time.Time `json:"failover_at,omitzero"`
	// RepeatedFailovers counts the failovers up to FailoverAt that each came within StablePeriod of the one before.
	RepeatedFailovers int `json:"repeated_failovers,omitempty"`
	// StoppedCleanly means that LastHolder has released the lease after a clean shutdown. The next grant clears it.
	StoppedCleanly bool `json:"stopped_cleanly,omitempty"`
	// ColdStartAt is the time of the last ColdStart. The next grant clears it.
	ColdStartAt time.Time `json:"cold_start_at,omitzero"`
	// StrictPending means that the group inherits strict=true from the other workers as soon as it has the standbys.
	StrictPending bool `json:"strict_pending,omitempty" since:"4"`
	// Retired means that the group has left the Citus metadata, so that even its last member may be removed.
	Retired bool `json:"retired,omitempty"`
	// RetiredAt is when the group left the Citus metadata. It is zero unless the group is retired.
	RetiredAt time.Time `json:"retired_at,omitzero"`
	// Lost means that an operator has abandoned the group's data, so the group never gets a primary again. The group
	// becomes Retired once it has left the Citus metadata.
	Lost bool `json:"lost,omitempty"`
	// Eligible lists the members that may be granted the lease. Nil means all members. The list is set in failsafe
	// mode, in which a primary without a Raft majority relies on each listed member's promise not to promote.
	Eligible []NodeID `json:"eligible,omitempty"`
	// FormerAddresses has the PostgreSQL addresses that members have left, and that pg_dist_node may still list. Each
	// maps to the index of the Raft log entry that recorded the move, or to settledAddress.
	FormerAddresses map[string]uint64 `json:"former_addresses,omitempty" since:"4"`
	// ClaimedBy is the node that may create the first data directory.
	ClaimedBy NodeID `json:"claimed_by"`
	// SystemID is empty until the group is initialised.
	SystemID   string    `json:"system_id"`
	Lease      Lease     `json:"lease"`
	Epoch      Epoch     `json:"epoch"`       // Epoch is the epoch of the newest lease grant.
	LastHolder NodeID    `json:"last_holder"` // LastHolder received the newest lease grant, or initialised the group.
	Sync       SyncState `json:"sync"`
	Grants     []Grant   `json:"grants"` // oldest first
	// FalseStandby is set while the primary may acknowledge commits that no standby has, because of a false standby.
	// It is cleared when another postmaster gets the lease.
	FalseStandby *FalseStandby `json:"false_standby,omitempty"`
	// InheritedSync is nil once the group has left the synchronous standbys that it had under Patroni.
	InheritedSync *InheritedSync `json:"inherited_sync,omitempty"`
	// UndoSuccessor is the standby that the undo of a takeover has chosen to replace a lost primary.
	UndoSuccessor NodeID `json:"undo_successor,omitempty"`
	// Shutdown is where the last primary shut down cleanly. It is cleared when a later primary's synchronous set is
	// confirmed.
	Shutdown  *CleanShutdown `json:"shutdown,omitempty"`
	Op        *Operation     `json:"op,omitempty"`
	Scheduled *Operation     `json:"scheduled,omitempty"` // Scheduled is the operation that waits until it is due.
	LastOp    *Operation     `json:"last_op,omitempty"`   // LastOp is the operation that ended last.
	Slots     []Slot         `json:"slots,omitempty"`     // Slots are the permanent replication slots.
	// OtherSlots are the logical slots of the primary that are not permanent, and the lost ones among them.
	OtherSlots []Slot `json:"other_slots,omitempty"`

	Host HostNeeds `json:"host,omitzero" since:"4"`

	Maintenance *Maintenance `json:"maintenance,omitempty"` // Maintenance is nil while Matriarch manages the servers.
	Archived    Archived     `json:"archived,omitzero"`
	Backups     GroupBackups `json:"backups,omitzero"`

	Former FormerData `json:"former,omitzero"` // Former is zero before the first major upgrade.

	Restore      *Restore       `json:"restore,omitempty"` // Restore is nil unless a restore is running.
	LastRestore  *RestoreResult `json:"last_restore,omitempty"`
	PastRestores []PastRestore  `json:"past_restores,omitempty"` // oldest first
}

// RequiredStandbys returns the setting synchronous_node_count: how many standbys must acknowledge a commit if enough
// standbys are available. The result is at least 1.
func (g Group) RequiredStandbys() int { return max(g.SyncCount, 1) }

// IsStrict reports whether strict=true is in force, so that the group blocks commits while too few synchronous standbys
// are connected. Any other group lowers the number of required standbys instead, down to State.MinStandbys. While
// InheritedSync blocks the commits, the recorded set may be empty.
func (g Group) IsStrict() bool { return g.Strict && g.Mode != Off && g.InheritedSync == nil }

// IsPaused reports whether the group is under maintenance or has automatic failover off. Patroni calls both a pause.
func (g Group) IsPaused() bool { return g.AutoFailoverOff || g.Maintenance != nil }

// HasHolder reports whether a member holds the group's lease, even if the lease is revoked.
func (g Group) HasHolder() bool { return g.Lease.Holder != "" }

// IsOpen reports whether the group is open to clients: the current lease holder is promoted and may accept their
// connections.
func (g Group) IsOpen() bool { return g.HasHolder() && g.Sync.Confirmed == g.Epoch }

// IsSyncEstablished reports whether the primary is open to clients and its first synchronous standbys have caught up.
// Usually both happen together. After a clean shutdown, however, the next primary admits clients earlier, and their
// commits wait until a standby connects.
func (g Group) IsSyncEstablished() bool { return g.IsOpen() && g.Shutdown == nil }

// IsArchiveOnly reports whether a standby gets its WAL only from the archive, because it has the tag nostream. The tag
// has no effect while the node is still a synchronous standby, because commits may be waiting for that node.
func (g Group) IsArchiveOnly(id NodeID, effective Tags) bool {
	return effective.NoStream && g.Lease.Holder != id && !g.Sync.Has(id)
}

// GroupIDs returns the ids of all groups in ascending order.
func (s *State) GroupIDs() []GroupID { return slices.Sorted(maps.Keys(s.Groups)) }

// WithGroupOpen returns a copy of the state in which the group's current primary is marked as open to clients. The
// original state is unchanged.
func (s *State) WithGroupOpen(id GroupID) *State {
	next, g := *s, s.Groups[id]
	g.Sync.Confirmed = g.Epoch
	next.Groups = cloneWith(s.Groups, id, g)
	return &next
}

// PromotedPrimary returns a group's lease holder, and reports whether its promotion is recorded. Standbys may follow
// the node from then on. Clients may not be admitted yet; State.Primary returns the node that clients may use.
func (s *State) PromotedPrimary(g GroupID) (Node, bool) {
	gr := s.Groups[g]
	n, member := s.Nodes[gr.Lease.Holder]
	return n, member && gr.IsPromotedIn(gr.Lease.Epoch) && !s.heldInEarlierIncarnation(gr)
}

// Primary returns a group's primary, and reports whether the group has a primary that is open to clients.
func (s *State) Primary(g GroupID) (Node, bool) {
	gr := s.Groups[g]
	n, ok := s.Nodes[gr.Lease.Holder]
	return n, ok && gr.IsOpen() && !s.heldInEarlierIncarnation(gr)
}
