package plan

import (
	"regexp"
	"slices"

	"matriarch/fsm"
)

// Prepared is an old prepared transaction, which holds locks and delays VACUUM. Matriarch resolves those of Citus every
// minute.
type Prepared struct {
	Group    fsm.GroupID `json:"group"` // on whose primary
	Node     Addr        `json:"node"`
	Database string      `json:"database"`
	GID      string      `json:"gid"`
	User     string      `json:"user"`
	Seconds  int64       `json:"seconds"` // its age
	Listed   bool        `json:"listed"`  // Matriarch keeps the metadata of its database
}

// MergePrepared appends the transactions of b that a does not have. All databases of a server list the same
// transactions.
func MergePrepared(a, b []Prepared) []Prepared {
	for _, x := range b {
		if !slices.ContainsFunc(a, func(y Prepared) bool { return y.Group == x.Group && y.GID == x.GID }) {
			a = append(a, x)
		}
	}
	return a
}

// citusGID matches the gid of a transaction that Citus prepared. The submatch is the group that began it.
var citusGID = regexp.MustCompile(`^citus_(\d+)_\d+_\d+_\d+$`)

// InitiatorOf returns the number of the group that began a prepared transaction, or "" if Citus did not prepare it.
func InitiatorOf(gid string) string {
	if m := citusGID.FindStringSubmatch(gid); m != nil {
		return m[1]
	}
	return ""
}
