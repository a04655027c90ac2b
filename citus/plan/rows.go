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
	Synced      bool        `json:"synced"` // metadatasynced; meaningful only on the coordinator
	TakesShards bool        `json:"should_have_shards"`
	Clone       bool        `json:"clone"` // created by citus_add_clone_node; unmanaged
}

// IsPrimary reports whether the row's noderole is primary.
func (r Row) IsPrimary() bool { return r.Role == RolePrimary }

func (r Row) isSecondary() bool { return r.Role == RoleSecondary && !r.Clone }

// These are values of the columns noderole and nodecluster of pg_dist_node.
const (
	RolePrimary    = "primary"
	RoleSecondary  = "secondary"
	DefaultCluster = "default"
)

// Actual is the observed state of one group's primary, with the Citus metadata that it has in one database.
type Actual struct {
	Missing          bool             // the database does not exist
	Dropped          bool             // the database is missing, but existed before
	Extension        string           // version; empty: not created
	ExtensionDropped bool             // the extension is missing, but existed before
	Library          fsm.CitusVersion // of the loaded library
	Package          fsm.CitusVersion // in citus.control; read only in short-lived sessions, because that is slow
	Ready            bool             // schema matriarch is complete and pg_dist_authinfo is current
	InRecovery       bool
	Timeline         fsm.Timeline // 0 in recovery
	LocalGroup       fsm.GroupID
	NextGroup        fsm.GroupID    // the next value of pg_dist_groupid_seq; 0: not known
	Rows             []Row          // by nodeid
	Pool             map[int]string // pg_dist_poolinfo, by nodeid
	Prepared         []Prepared     // the oldest prepared transactions of each database and initiator
	AuthinfoHash     string         // hash of the superuser's entry in pg_dist_authinfo; empty if none
	Database         Database
	Ownership        Ownership

	// RolesWithPassword lists the roles that have a row for all nodes in pg_dist_authinfo, except Matriarch's.
	RolesWithPassword []string
	// PasswordVersion changes whenever one of these roles or rows changes.
	PasswordVersion int64
}

// HasVersionMismatch reports whether Citus refuses to work in the database, because the library rejects the version of
// the extension or of the package.
func (a Actual) HasVersionMismatch() bool {
	return a.Extension != "" && (a.Library.Rejects(fsm.CitusVersion(a.Extension)) || a.Library.Rejects(a.Package))
}

// RowAt returns the observed pg_dist_node row that has the given address, and false if there is none.
func (a Actual) RowAt(at Addr) (Row, bool) {
	for _, r := range a.Rows {
		if r.Addr == at {
			return r, true
		}
	}
	return Row{}, false
}

// PrimaryRow returns the observed pg_dist_node row of the primary of group g, and false if there is none.
func (a Actual) PrimaryRow(g fsm.GroupID) (Row, bool) {
	for _, r := range a.Rows {
		if r.Group == g && r.IsPrimary() {
			return r, true
		}
	}
	return Row{}, false
}
