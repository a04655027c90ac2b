package fsm

// State is the replicated state after the entry at Index. It is immutable.
type State struct {
	Index    uint64                     `json:"index"`
	Cluster  Cluster                    `json:"cluster"`
	Nodes    map[NodeID]Node            `json:"nodes"`
	Removed  map[NodeID]string          `json:"removed"` // Removed has the names of removed nodes.
	Groups   map[GroupID]Group          `json:"groups"`
	Tokens   map[string]Token           `json:"tokens"`
	History  map[GroupID][]HistoryEntry `json:"history"`
	Requests []Request                  `json:"requests"` // Requests has the latest answers, oldest first.

	Users map[string]User `json:"users,omitempty"` // The key is the user's name.

	Authors map[string]SettingChange `json:"authors,omitempty"` // The key is a setting's key, or a GroupKey.

	ScheduledPoints []RestorePointRun `json:"points,omitempty"`       // oldest first
	NamedPoints     []RestorePoint    `json:"named_points,omitempty"` // oldest first

	lastChange uint64 // lastChange is the index of the last entry that StateChanged reports.
	nodeIndex  *nodeIndex
}

// Cluster describes the cluster as a whole.
type Cluster struct {
	ID string `json:"id"`
	// Incarnation is raised by 'matriarch recover'. It is part of every epoch and of the TLS handshake.
	Incarnation    uint64            `json:"incarnation"`
	ActiveProtocol int               `json:"gate"` // Gate is the protocol version that the log may use.
	Settings       Settings          `json:"settings"`
	Parameters     ClusterParameters `json:"parameters,omitzero"` // Parameters has the PostgreSQL parameters.
	Origin         Origin            `json:"origin,omitzero"`

	Superseded Superseded `json:"superseded,omitzero"` // Superseded is zero unless a newer incarnation exists.

	// SettingsRevision counts the changes of Settings. See SettingsPut.Base.
	SettingsRevision uint64 `json:"settings_revision,omitempty"`
}

// Request records the result of a proposal, because the proposer may have missed the answer and may ask again.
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

// StateChanged reports whether next differs from the earlier state prev in more than positions and progress. Most
// entries are ticks that change nothing else, and loops that act on the state need not wake up for them.
func StateChanged(prev, next *State) bool {
	return prev.lastChange != next.lastChange || next.lastChange == 0
}
