package fsm

import "time"

// State is the cluster's replicated state after the Raft log entry at Index. It is immutable.
type State struct {
	Index    uint64                     `json:"index"`
	Cluster  Cluster                    `json:"cluster"`
	Nodes    map[NodeID]Node            `json:"nodes"`
	Removed  map[NodeID]string          `json:"removed"` // Removed has the names of removed nodes.
	Groups   map[GroupID]Group          `json:"groups"`
	Tokens   map[string]Token           `json:"tokens"`
	History  map[GroupID][]HistoryEntry `json:"history"`
	Requests []Request                  `json:"requests"` // Requests has the latest commands' results, oldest first.

	Users map[string]User `json:"users,omitempty"` // The key is the user's name.

	Authors map[string]SettingChange `json:"authors,omitempty"` // The key is a setting's key, or a GroupKey.

	ScheduledPoints []RestorePointRun `json:"points,omitempty"`       // oldest first
	NamedPoints     []RestorePoint    `json:"named_points,omitempty"` // oldest first
	// DeletedGroupRetiredAt is the latest Group.RetiredAt of the groups whose last member has been removed.
	DeletedGroupRetiredAt time.Time `json:"deleted_group_retired_at,omitzero"`

	// lastChange is the index of the last entry that was more than a progress update. See StateChanged.
	lastChange uint64
	nodeIndex  *nodeIndex
}

// Cluster describes the cluster as a whole.
type Cluster struct {
	ID string `json:"id"`
	// Incarnation is raised by 'matriarch recover'. It is part of every epoch and of the TLS handshake.
	Incarnation uint64 `json:"incarnation"`
	// ActiveProtocol is the newest protocol version that entries of the Raft log may use.
	ActiveProtocol int               `json:"active_protocol"`
	Settings       Settings          `json:"settings"`
	Parameters     ClusterParameters `json:"parameters,omitzero"` // Parameters has the PostgreSQL parameters.
	Origin         Origin            `json:"origin,omitzero"`
	Init           InitOptions       `json:"init,omitzero"`
	Takeover       Takeover          `json:"takeover,omitzero"`
	Declaration    DeclarationRecord `json:"declaration,omitzero"`
	Sites          Sites             `json:"sites,omitzero"`

	Superseded Superseded `json:"superseded,omitzero"` // Superseded is zero unless a newer incarnation exists.

	Upgrade MajorUpgrade `json:"upgrade,omitzero"`
	// UpgradedTo comes from the last major upgrade that became final. Such an upgrade, or a site failover, also changes
	// RepositoryPrefix.
	UpgradedTo       int    `json:"upgraded_to,omitempty"`
	RepositoryPrefix string `json:"repository_prefix,omitempty"`
	// SettingsRevision counts the changes of Settings. See SettingsPut.Base.
	SettingsRevision uint64 `json:"settings_revision,omitempty"`
}

// Request stores the result of a command under its request id. A proposer that missed the answer and retries gets the
// stored result.
type Request struct {
	ID     string `json:"id"`
	Result Result `json:"result"`
}

const (
	maxRequests = 1000
	maxHistory  = 100
	maxGrants   = 500
)

// NewState returns the state before the first entry.
func NewState() *State {
	return &State{
		Nodes: map[NodeID]Node{}, Removed: map[NodeID]string{}, Groups: map[GroupID]Group{}, Tokens: map[string]Token{},
		History: map[GroupID][]HistoryEntry{},
	}
}

// StateChanged reports whether the state next differs from the earlier state prev in more than the nodes' WAL positions
// and progress counters. Most Raft log entries update only these values, and goroutines that act on the state need not
// wake up for them.
func StateChanged(prev, next *State) bool {
	return prev.lastChange != next.lastChange || next.lastChange == 0
}
