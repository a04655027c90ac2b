package fsm

import (
	"maps"
	"slices"
	"time"
)

// Mode says how a group replicates.
type Mode string

// These are the replication modes.
const (
	Quorum Mode = "quorum" // synchronous_standby_names = 'ANY k (S)'
	On     Mode = "on"     // synchronous_standby_names = 'FIRST k (S)', ordered by priority
	Off    Mode = "off"    // asynchronous
)

// Group is a primary with its standbys: the coordinator, or one worker.
type Group struct {
	ID GroupID `json:"id"`

	// GroupSettings describes these fields.
	Mode             Mode  `json:"mode"`
	Strict           bool  `json:"strict,omitempty"`
	SyncCount        int   `json:"synchronous_node_count,omitempty"`
	SyncLag          int64 `json:"maximum_lag_on_syncnode,omitempty"`
	AutoFailoverOff  bool  `json:"auto_failover_off,omitempty"`
	EarlyFailoverOff bool  `json:"early_failover_off,omitempty"`
	KeepUnhealthy    bool  `json:"keep_unhealthy,omitempty"`
	Failsafe         bool  `json:"failsafe,omitempty"`
	StayOnCrash      bool  `json:"stay_on_crash,omitempty"`

	// UnhealthyFailoverAt is the time of the last failover from an unhealthy primary.
	UnhealthyFailoverAt time.Time `json:"unhealthy_failover_at,omitzero"`
	// FailoverAt is the time of the last unplanned change of primary.
	FailoverAt time.Time `json:"failover_at,omitzero"`
	// FailedOverEarly means that this change did not wait for the lease to expire.
	FailedOverEarly bool `json:"failed_over_early,omitempty"`
	// Retired means that the group has left the Citus metadata, so that even its last member may be removed.
	Retired bool `json:"retired,omitempty"`
	// Eligible lists the members that may be granted the lease, because a primary in failsafe mode relies on their
	// pledges. Nil means all members.
	Eligible []NodeID `json:"eligible,omitempty"`
	// ClaimedBy is the node that may create the first data directory.
	ClaimedBy NodeID `json:"claimed_by"`
	// SystemID is empty until the group is initialised.
	SystemID   string    `json:"system_id"`
	Lease      Lease     `json:"lease"`
	Epoch      Epoch     `json:"epoch"`       // Epoch is that of the last Grant.
	LastHolder NodeID    `json:"last_holder"` // LastHolder had the last Grant, or initialised the group.
	Sync       SyncState `json:"sync"`
	Grants     []Grant   `json:"grants"` // oldest first
	// Shutdown is where the last primary shut down cleanly. It is cleared when a later primary's synchronous set is
	// confirmed.
	Shutdown  *CleanShutdown `json:"ended,omitempty"`
	Op        *Operation     `json:"op,omitempty"`
	Scheduled *Operation     `json:"planned,omitempty"` // Planned is scheduled for a later time.
	LastOp    *Operation     `json:"last_op,omitempty"` // LastOp is the operation that ended last.
	Slots     []Slot         `json:"slots,omitempty"`   // Slots are the permanent replication slots.

	Maintenance *Maintenance `json:"maintenance,omitempty"` // Maintenance is nil while Matriarch manages the servers.
	Archived    Archived     `json:"archived,omitzero"`
	Backups     GroupBackups `json:"backups,omitzero"`

	Restore      *Restore       `json:"restore,omitempty"` // Restore is nil unless a restore is running.
	LastRestore  *RestoreResult `json:"last_restore,omitempty"`
	PastRestores []PastRestore  `json:"past_restores,omitempty"` // oldest first
}

// RequiredStandbys returns how many standbys must acknowledge a commit if enough are available. The result is never
// less than 1.
func (g Group) RequiredStandbys() int { return max(g.SyncCount, 1) }

// IsStrict reports whether commits wait for missing standbys, instead of going on with fewer.
func (g Group) IsStrict() bool { return g.Strict && g.Mode != Off }

// IsPaused reports whether the group is under maintenance or has automatic failover off. Patroni calls both a pause.
func (g Group) IsPaused() bool { return g.AutoFailoverOff || g.Maintenance != nil }

// HasHolder reports whether a member has the lease.
func (g Group) HasHolder() bool { return g.Lease.Holder != "" }

// IsOpen reports whether clients may connect to the primary of the current epoch.
func (g Group) IsOpen() bool { return g.HasHolder() && g.Sync.Confirmed == g.Epoch }

// IsSyncEstablished reports whether the group is open and the new primary's synchronous set is confirmed. Until then commits
// wait for the first standby.
func (g Group) IsSyncEstablished() bool { return g.IsOpen() && g.Shutdown == nil }

// IsArchiveOnly reports whether a standby gets its WAL only from the archive. A standby that is tagged nostream keeps
// streaming while commits may wait for it.
func (g Group) IsArchiveOnly(n Node) bool {
	return n.Tags.NoStream && g.Lease.Holder != n.ID && !g.Sync.Has(n.ID)
}

// GroupIDs lists the groups in order.
func (s *State) GroupIDs() []GroupID { return slices.Sorted(maps.Keys(s.Groups)) }

// WithGroupOpen returns the state as it will be once the group is open to clients in its current epoch.
func (s *State) WithGroupOpen(id GroupID) *State {
	next, g := *s, s.Groups[id]
	g.Sync.Confirmed = g.Epoch
	next.Groups = cloneWith(s.Groups, id, g)
	return &next
}

// PromotedPrimary returns the lease holder if its promotion is recorded. Standbys may then follow it, but clients must
// wait until Primary returns it.
func (s *State) PromotedPrimary(g GroupID) (Node, bool) {
	gr := s.Groups[g]
	n, member := s.Nodes[gr.Lease.Holder]
	return n, member && gr.IsPromotedIn(gr.Lease.Epoch) && !s.heldInEarlierIncarnation(gr)
}

// Primary returns the node that clients of the group may use, if there is one.
func (s *State) Primary(g GroupID) (Node, bool) {
	gr := s.Groups[g]
	n, ok := s.Nodes[gr.Lease.Holder]
	return n, ok && gr.IsOpen() && !s.heldInEarlierIncarnation(gr)
}
