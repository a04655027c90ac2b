package plan

import "matriarch/fsm"

// Row is one row of pg_dist_node.
type Row struct {
	NodeID      int         `json:"node_id"`
	Group       fsm.GroupID `json:"group"`
	Addr        Addr        `json:"addr"`
	Rack        string      `json:"rack"`
	Role        string      `json:"role"` // primary, secondary, unavailable
	Cluster     string      `json:"cluster"`
	Active      bool        `json:"active"`
	HasMetadata bool        `json:"has_metadata"`
	Synced      bool        `json:"synced"` // as the coordinator sees it; meaningless in a worker's copy
	TakesShards bool        `json:"takes_shards"`
	Clone       bool        `json:"clone"` // made by citus_add_clone_node: the operator's own
}

// IsPrimary reports whether the row has the role of a primary.
func (r Row) IsPrimary() bool { return r.Role == RolePrimary }

func (r Row) isSecondary() bool { return r.Role == RoleSecondary && !r.Clone }

// These are values of the columns noderole and nodecluster.
const (
	RolePrimary    = "primary"
	RoleSecondary  = "secondary"
	DefaultCluster = "default"
)

// Actual is the observed state of one primary and of its copy of the metadata.
type Actual struct {
	Missing      bool   // the database does not exist
	Dropped      bool   // the database existed before
	Extension    string // version; empty: not created
	Ready        bool   // schema matriarch is complete and pg_dist_authinfo is current
	InRecovery   bool
	Timeline     fsm.Timeline // 0 in recovery
	LocalGroup   fsm.GroupID
	NextGroup    fsm.GroupID    // the next value of pg_dist_groupid_seq; 0: not known
	Rows         []Row          // by nodeid
	Pool         map[int]string // pg_dist_poolinfo, by nodeid
	Prepared     []Prepared     // the oldest prepared transactions of the whole server
	AuthinfoHash string         // hash of the superuser's entry in pg_dist_authinfo; empty if none
}

// RowAt finds the row with an address.
func (a Actual) RowAt(at Addr) (Row, bool) {
	for _, r := range a.Rows {
		if r.Addr == at {
			return r, true
		}
	}
	return Row{}, false
}

// PrimaryRow finds the row of a group's primary.
func (a Actual) PrimaryRow(g fsm.GroupID) (Row, bool) {
	for _, r := range a.Rows {
		if r.Group == g && r.IsPrimary() {
			return r, true
		}
	}
	return Row{}, false
}
