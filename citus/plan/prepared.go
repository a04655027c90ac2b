package plan

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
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

// String describes the transaction, its age and its remedy.
func (x Prepared) String() string {
	what := fmt.Sprintf("prepared transaction %s of user %s in database %s keeps its locks on group %d at %s for %s",
		pgconf.QuoteLiteral(x.GID), x.User, x.Database, x.Group, x.Node, time.Duration(x.Seconds)*time.Second)
	m := citusGID.FindStringSubmatch(x.GID)
	switch {
	case m == nil:
		return what + ": if its client does not end it, " + PreparedRemedy(x.GID)
	case x.Listed:
		return what + ": it ends by itself when group " + m[1] +
			", which began it, and this group both have a primary that answers; do not end it by hand"
	}
	return what + ": Citus began it, and Matriarch does not resolve it because the database is not listed: " +
		"'matriarch config set databases=...' with " + x.Database + " added resolves it"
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

// PreparedRemedy tells an operator how to end a prepared transaction. Only the group that began a distributed
// transaction knows whether it committed.
func PreparedRemedy(gid string) string {
	if m := citusGID.FindStringSubmatch(gid); m != nil {
		return fmt.Sprintf("group %s began it and Matriarch resolves it there: do not end it by hand", m[1])
	}
	return fmt.Sprintf("ROLLBACK PREPARED %s there ends it, or COMMIT PREPARED %[1]s", pgconf.QuoteLiteral(gid))
}
