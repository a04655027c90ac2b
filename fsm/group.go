package fsm

import (
	"maps"
	"slices"
	"time"
)

// Mode says how a group replicates.
type Mode string

// The modes of this version.
const (
	Quorum Mode = "quorum" // synchronous_standby_names = 'ANY k (S)'
	On     Mode = "on"     // 'FIRST k (S)': the connected ones that stand first by priority
	Off    Mode = "off"    // asynchronous
)

// Group is one replication set.
type Group struct {
	ID         GroupID    `json:"id"`
	Mode       Mode       `json:"mode"`
	Paused     bool       `json:"paused,omitempty"`                  // no automatic change of primary
	NoEarly    bool       `json:"no_early,omitempty"`                // a failover always waits for the end of the lease
	NoSick     bool       `json:"no_sick,omitempty"`                 // an unhealthy primary stays: no failover for sickness
	Stay       bool       `json:"stay_on_crash,omitempty"`           // on_crash is stay: a crashed primary that lives gets a moment to be primary again
	SickMoved  time.Time  `json:"sick_moved,omitzero"`               // when it was last taken from a primary that was sick, by the leader's clock
	Moved      time.Time  `json:"moved,omitzero"`                    // when it last changed its primary without being asked, by the leader's clock
	MovedEarly bool       `json:"moved_early,omitempty"`             // and did not wait for the end of the lease
	Strict     bool       `json:"strict,omitempty"`                  // commits wait rather than being confirmed by fewer than Confirmers
	SyncCount  int        `json:"synchronous_node_count,omitempty"`  // how many standbys must confirm a commit
	SyncLag    int64      `json:"maximum_lag_on_syncnode,omitempty"` // a synchronous standby that lacks more bytes leaves the set; 0: any may
	Retired    bool       `json:"retired,omitempty"`                 // not wanted in the Citus metadata any more: its nodes may go, down to the last
	Failsafe   bool       `json:"failsafe,omitempty"`                // without a majority the primary stays up as long as every member pledges
	Eligible   []NodeID   `json:"eligible,omitempty"`                // members that may be granted the lease, since a primary relied on their pledges; nil: every member
	ClaimedBy  NodeID     `json:"claimed_by"`                        // the node that may create the group's first data directory
	SystemID   string     `json:"system_id"`                         // PostgreSQL's system identifier; empty until initialised
	Lease      Lease      `json:"lease"`
	Epoch      Epoch      `json:"epoch"`       // of the last Grant
	LastHolder NodeID     `json:"last_holder"` // of the last Grant, or the initialiser
	Sync       Sync       `json:"sync"`
	Grants     []Grant    `json:"grants"`          // oldest first
	Ended      *End       `json:"ended,omitempty"` // of the last holder that stopped cleanly, until another has confirmed
	Op         *Operation `json:"op,omitempty"`
	Planned    *Operation `json:"planned,omitempty"` // waits for its time
	LastOp     *Operation `json:"last_op,omitempty"` // how the one before ended
	Slots      []Slot     `json:"slots,omitempty"`   // permanent ones, beside the members' own

	Maintenance *Maintenance `json:"maintenance,omitempty"` // nil: Matriarch manages the servers
	Archived    Archived     `json:"archived,omitzero"`     // what the archive has of its log
	Backups     GroupBackups `json:"backups,omitzero"`

	Restore     *Restore       `json:"restore,omitempty"` // nil: none is under way
	LastRestore *RestoreResult `json:"last_restore,omitempty"`
	Returns     []Return       `json:"returns,omitempty"` // what restores did to its history, oldest first
}

// Confirmers is how many standbys shall confirm a commit, where that many are there.
func (g Group) Confirmers() int { return max(g.SyncCount, 1) }

// Waits reports whether commits wait for standbys that are not there, instead of going on without them.
func (g Group) Waits() bool { return g.Strict && g.Mode != Off }

// Held reports whether a member has the lease.
func (g Group) Held() bool { return g.Lease.Holder != "" }

// Opened reports whether clients may enter under the current epoch.
func (g Group) Opened() bool { return g.Held() && g.Sync.Confirmed == g.Epoch }

// Attached reports whether, besides, the holder's own synchronous set has confirmed what it has. Before that commits wait for its first standby.
func (g Group) Attached() bool { return g.Opened() && g.Ended == nil }

// ArchiveOnly reports whether a standby gets its WAL from the archive alone. It streams for as long as commits may wait for it.
func (g Group) ArchiveOnly(n Node) bool {
	return n.Tags.NoStream && g.Lease.Holder != n.ID && !g.Sync.Has(n.ID)
}

// GroupIDs lists the groups in order.
func (s *State) GroupIDs() []GroupID { return slices.Sorted(maps.Keys(s.Groups)) }

// AsOpened is the state as it will be once clients may enter under the group's present epoch.
func (s *State) AsOpened(id GroupID) *State {
	next := *s
	next.Groups = maps.Clone(s.Groups)
	g := next.Groups[id]
	g.Sync.Confirmed = g.Epoch
	next.Groups[id] = g
	return &next
}

// Promoted returns the node whose promotion under the present lease is recorded: members may follow it, clients may not enter
// before Primary says so.
func (s *State) Promoted(g GroupID) (Node, bool) {
	gr := s.Groups[g]
	last, ok := gr.LastGrant()
	n, member := s.Nodes[gr.Lease.Holder]
	return n, ok && member && last.Epoch == gr.Lease.Epoch && last.Timeline != 0 && !s.heldInEarlierIncarnation(gr)
}

// Primary returns the node that clients of the group may use, if there is one.
func (s *State) Primary(g GroupID) (Node, bool) {
	gr := s.Groups[g]
	n, ok := s.Nodes[gr.Lease.Holder]
	return n, ok && gr.Opened() && !s.heldInEarlierIncarnation(gr)
}
