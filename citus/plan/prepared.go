package plan

import (
	"regexp"
	"slices"
	"strconv"

	"matriarch/fsm"
)

// Prepared describes a prepared transaction that has stayed unresolved, and so holds locks and delays VACUUM.
// Matriarch resolves the transactions that Citus prepared.
type Prepared struct {
	Group    fsm.GroupID `json:"group"` // the group whose primary has the transaction
	Node     Addr        `json:"node"`
	Database string      `json:"database"`
	GID      string      `json:"gid"`
	User     string      `json:"user"`
	Seconds  int64       `json:"seconds"` // its age
	Listed   bool        `json:"listed"`  // Matriarch manages the Citus metadata of its database
}

// MergePrepared appends to a the prepared transactions in b that a does not contain yet. Duplicates arise because
// pg_prepared_xacts shows the same transactions in every database of a server.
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

// Initiator returns the group that began the transaction, and false if Citus did not prepare it.
func (x Prepared) Initiator() (fsm.GroupID, bool) {
	g, err := strconv.Atoi(InitiatorOf(x.GID))
	return fsm.GroupID(g), err == nil
}
