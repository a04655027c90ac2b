package fsm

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

	lastChange uint64 // see Moved
	nodeIndex  *nodeIndex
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

// Moved reports whether anything but ticks without news, refused commands and repeated ones lies between two states of one log. Most entries
// are such ticks: those that act on the state need not be woken for them.
func Moved(prev, next *State) bool { return prev.lastChange != next.lastChange || next.lastChange == 0 }
