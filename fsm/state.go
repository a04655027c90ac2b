package fsm

import (
	"maps"
	"slices"
	"time"
)

// State is the replicated truth after the entry Index. It is immutable.
type State struct {
	Index    uint64                     `json:"index"`
	Cluster  Cluster                    `json:"cluster"`
	Nodes    map[NodeID]Node            `json:"nodes"`
	Removed  map[NodeID]string          `json:"removed"` // nodes taken out for good, with the name they had
	Groups   map[GroupID]Group          `json:"groups"`
	Tokens   map[string]Token           `json:"tokens"`
	History  map[GroupID][]HistoryEntry `json:"history"`
	Requests []Request                  `json:"requests"` // the last maxRequests answered request ids, oldest first

	Users map[string]User `json:"users,omitempty"` // by name: who may ask the nodes without being one

	Authors map[string]Author `json:"authors,omitempty"` // by the key of a setting, or its GroupKey

	Points      []Points `json:"points,omitempty"`       // scheduled restore points of a Citus cluster, oldest first
	NamedPoints []Point  `json:"named_points,omitempty"` // people's restore points, oldest first

	moved  uint64 // see Moved
	roster *roster
}

// Cluster describes the cluster as a whole.
type Cluster struct {
	ID          string   `json:"id"`
	Incarnation uint64   `json:"incarnation"` // raised by recover; part of every epoch and of the TLS handshake
	Gate        int      `json:"gate"`        // command version that every node is known to understand
	Settings    Settings `json:"settings"`
	Tuning      Tuning   `json:"tuning,omitzero"` // what operators set for PostgreSQL
	Origin      Origin   `json:"origin,omitzero"`

	Superseded Superseded `json:"superseded,omitzero"` // zero unless a newer incarnation exists

	// SettingsRevision counts the changes of Settings. See SettingsPut.Base.
	SettingsRevision uint64 `json:"settings_revision,omitempty"`
}

// Node is one host.
type Node struct {
	ID       NodeID  `json:"id"`
	Name     string  `json:"name"`
	Group    GroupID `json:"group"`
	Peer     string  `json:"peer"`     // host:port of Raft, RPC and join
	Postgres string  `json:"postgres"` // host:port of PostgreSQL
	API      string  `json:"api"`      // host:port of the HTTP API
	Zone     string  `json:"zone,omitempty"`
	Tags     Tags    `json:"tags"`
	Version  string  `json:"version"`
	Protocol int     `json:"protocol"` // highest command version the node's binary understands
	Joined   uint64  `json:"joined"`   // index of the entry that added it
	Report   Report  `json:"report"`

	// Settings has a keyed digest of each parameter in the node's file. SettingsKey identifies the key: only digests
	// with the same key can be compared.
	Settings    map[string]string `json:"settings,omitempty"`
	SettingsKey string            `json:"settings_key,omitempty"`
	Proxy       Proxy             `json:"proxy,omitzero"`
}

// Arbiter reports whether the node is a mere vote: it has no PostgreSQL, and none of the cluster's secrets.
func (n Node) Arbiter() bool { return n.Group == NoGroup }

// Tags steer what a node may become.
type Tags struct {
	NoFailover       bool              `json:"nofailover,omitempty"`
	NoSync           bool              `json:"nosync,omitempty"`
	NoLoadBalance    bool              `json:"noloadbalance,omitempty"`
	CloneFrom        bool              `json:"clonefrom,omitempty"`
	NeverVoter       bool              `json:"never_voter,omitempty"`
	FailoverPriority int               `json:"failover_priority,omitempty"`
	SyncPriority     int               `json:"sync_priority,omitempty"` // in mode on: the greatest confirm commits
	User             map[string]string `json:"user,omitempty"`

	ReplicateFrom string `json:"replicatefrom,omitempty"` // name of the member that it streams from
	NoStream      bool   `json:"nostream,omitempty"`      // it gets WAL from the archive only
}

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

// MayHold reports whether a member may be granted the lease, as far as failsafe is concerned.
func (g Group) MayHold(n NodeID) bool { return g.Eligible == nil || slices.Contains(g.Eligible, n) }

// Held reports whether a member has the lease.
func (g Group) Held() bool { return g.Lease.Holder != "" }

// Opened reports whether clients may enter under the current epoch.
func (g Group) Opened() bool { return g.Held() && g.Sync.Confirmed == g.Epoch }

// AsOpened is the state as it will be once clients may enter under the group's present epoch.
func (s *State) AsOpened(id GroupID) *State {
	next := *s
	next.Groups = maps.Clone(s.Groups)
	g := next.Groups[id]
	g.Sync.Confirmed = g.Epoch
	next.Groups[id] = g
	return &next
}

// Attached reports whether, besides, the holder's own synchronous set has confirmed what it has. Before that commits wait for its first standby.
func (g Group) Attached() bool { return g.Opened() && g.Ended == nil }

// Lease is the right of one node to run the writable primary of the group.
type Lease struct {
	Holder   NodeID        `json:"holder"`   // empty: free
	Instance string        `json:"instance"` // the holder's sentinel, as SameBoot reads it
	Epoch    Epoch         `json:"epoch"`
	TTL      time.Duration `json:"ttl"`
	Revoked  bool          `json:"revoked,omitempty"`
	Early    bool          `json:"early,omitempty"` // revoked, and the next Grant need not wait for its end: the standbys recruited confirm nothing for it any more
}

// Pair is a synchronous set: a commit is acknowledged when K of S have flushed it. With K greater than S none is.
type Pair struct {
	K int      `json:"k"`
	S []NodeID `json:"s"`
}

// NewPair sorts and copies the set.
func NewPair(k int, s ...NodeID) Pair {
	s = slices.Clone(s)
	slices.Sort(s)
	return Pair{K: k, S: slices.Compact(s)}
}

// Equal compares two pairs.
func (p Pair) Equal(o Pair) bool { return p.K == o.K && slices.Equal(p.S, o.S) }

// Has reports membership.
func (p Pair) Has(n NodeID) bool { return slices.Contains(p.S, n) }

// Sync is the truth about which members must have a commit. More than one pair means a joint phase: an election must satisfy all.
type Sync struct {
	Pairs     []Pair `json:"pairs"`             // the last is the one PostgreSQL is, or is being, set to
	Confirmed Epoch  `json:"confirmed"`         // newest epoch under which clients may enter
	Unknown   bool   `json:"unknown,omitempty"` // after recover: the pairs prove nothing
	// Asked is the index of the entry that asked for the last pair.
	Asked uint64 `json:"asked,omitempty"`
	// Overridden is true from a SyncOverridden command until the next barrier has passed.
	Overridden bool `json:"overridden,omitempty"`
}

// Target is the pair PostgreSQL is, or is being, set to.
func (s Sync) Target() Pair {
	if len(s.Pairs) == 0 {
		return Pair{}
	}
	return s.Pairs[len(s.Pairs)-1]
}

// Joint reports whether a change is under way.
func (s Sync) Joint() bool { return len(s.Pairs) > 1 }

// Token lets hosts join. Only the hash of its secret is known here.
type Token struct {
	ID      string    `json:"id"`
	Hash    string    `json:"hash"`
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses"` // how many are left
	Made    time.Time `json:"made"`
}

// Request remembers how a proposal ended, since its proposer may not have heard.
type Request struct {
	ID     string `json:"id"`
	Result Result `json:"result"`
}

const (
	maxRequests = 1000
	maxHistory  = 100
	maxGrants   = 500
)

// NewState is the state before the first entry.
func NewState() *State {
	return &State{
		Nodes: map[NodeID]Node{}, Removed: map[NodeID]string{}, Groups: map[GroupID]Group{}, Tokens: map[string]Token{},
		History: map[GroupID][]HistoryEntry{},
	}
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
