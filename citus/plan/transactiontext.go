package plan

import (
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// DescribePrepared describes a transaction that has stayed prepared for a long time, and says how it can be ended.
func DescribePrepared(x Prepared) string {
	what := fmt.Sprintf("prepared transaction %s of user %s in database %s has held its locks on group %d at %s for %s",
		pgformat.QuoteLiteral(x.GID), x.User, x.Database, x.Group, x.Node,
		fsm.FormatDuration(time.Duration(x.Seconds)*time.Second))
	switch initiator := InitiatorOf(x.GID); {
	case initiator == "":
		return what + ": if its client does not finish it, " + preparedRemedy(x.GID)
	case x.Listed:
		return what + ": it is resolved automatically when this group and group " + initiator +
			", which started it, both have a reachable primary; do not commit or roll it back manually"
	}
	return what + ": Citus started it, but Matriarch resolves it only in managed databases: add " + x.Database + " " +
		"with 'matriarch config set databases=...'"
}

// preparedRemedy returns advice on how to end the prepared transaction with the given GID. If the transaction is part
// of a Citus two-phase commit, the advice is not to end it manually, because only the group that started the
// distributed transaction knows whether it committed.
func preparedRemedy(gid string) string {
	if initiator := InitiatorOf(gid); initiator != "" {
		return fmt.Sprintf("group %s started this transaction and Matriarch resolves it automatically: do not commit "+
			"or roll it back manually", initiator)
	}
	return fmt.Sprintf("run ROLLBACK PREPARED %s or COMMIT PREPARED %[1]s on that server", pgformat.QuoteLiteral(gid))
}

// DescribeHolder describes a transaction that holds a blocking lock. The text names the transaction's server and
// database.
func DescribeHolder(h LockHolder) string {
	return fmt.Sprintf("database %s of group %d at %s: %s", h.Database, h.Group, h.Node, DescribeTransaction(h))
}

// DescribeTransaction describes a transaction that holds a blocking lock, without naming its server or its database.
func DescribeTransaction(h LockHolder) string {
	age := fsm.FormatDuration(h.Age.Round(time.Millisecond))
	if h.GID != "" {
		return fmt.Sprintf("prepared transaction %s, user %s, %s old", pgformat.QuoteLiteral(h.GID), h.User, age)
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
func DescribeRemedy(h LockHolder) string {
	switch {
	case h.GID != "":
		return preparedRemedy(h.GID)
	case h.Move:
		return "to cancel the move, run SELECT citus_rebalance_stop() on the coordinator"
	}
	return fmt.Sprintf("to terminate the session, run SELECT pg_terminate_backend(%d) on that server", h.Pid)
}
