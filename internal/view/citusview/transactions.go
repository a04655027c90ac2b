package citusview

import (
	"fmt"
	"time"

	"matriarch/citus/plan"
	"matriarch/pgmanager/pgconf"
)

// DescribePrepared describes a transaction that has stayed prepared for a long time, and says how it can be ended.
func DescribePrepared(x plan.Prepared) string {
	what := fmt.Sprintf("prepared transaction %s of user %s in database %s keeps its locks on group %d at %s for %s",
		pgconf.QuoteLiteral(x.GID), x.User, x.Database, x.Group, x.Node, time.Duration(x.Seconds)*time.Second)
	switch initiator := plan.InitiatorOf(x.GID); {
	case initiator == "":
		return what + ": if its client does not end it, " + preparedRemedy(x.GID)
	case x.Listed:
		return what + ": it ends by itself when group " + initiator +
			", which began it, and this group both have a primary that answers; do not end it by hand"
	}
	return what + ": Citus began it, and Matriarch does not resolve it because the database is not listed: " +
		"'matriarch config set databases=...' with " + x.Database + " added resolves it"
}

// preparedRemedy says how to end a prepared transaction. It advises against ending a transaction that Citus began,
// because only the group that began a distributed transaction knows whether it committed.
func preparedRemedy(gid string) string {
	if initiator := plan.InitiatorOf(gid); initiator != "" {
		return fmt.Sprintf("group %s began it and Matriarch resolves it there: do not end it by hand", initiator)
	}
	return fmt.Sprintf("ROLLBACK PREPARED %s there ends it, or COMMIT PREPARED %[1]s", pgconf.QuoteLiteral(gid))
}

// DescribeHolder describes a transaction that holds a blocking lock, including its server and its database.
func DescribeHolder(h plan.LockHolder) string {
	return fmt.Sprintf("database %s of group %d at %s: %s", h.Database, h.Group, h.Node, DescribeTransaction(h))
}

// DescribeTransaction describes a transaction that holds a blocking lock, without naming its server or its database.
func DescribeTransaction(h plan.LockHolder) string {
	age := h.Age.Round(time.Millisecond)
	if h.GID != "" {
		return fmt.Sprintf("prepared transaction %s, user %s, %s old", pgconf.QuoteLiteral(h.GID), h.User, age)
	}
	s := fmt.Sprintf("pid %d, user %s, application %q, %s for %s", h.Pid, h.User, h.App, h.State, age)
	if h.Move {
		s = "shard move, " + s
	}
	if h.Command != "" {
		s += " (" + h.Command + ")"
	}
	return s
}

// DescribeRemedy says how an operator can end a transaction that holds a blocking lock.
func DescribeRemedy(h plan.LockHolder) string {
	switch {
	case h.GID != "":
		return preparedRemedy(h.GID)
	case h.Move:
		return "SELECT citus_rebalance_stop() on the coordinator ends it"
	}
	return fmt.Sprintf("SELECT pg_terminate_backend(%d) there ends it", h.Pid)
}
