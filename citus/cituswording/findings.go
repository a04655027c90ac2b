// Package cituswording turns the typed results of the Citus metadata checks, such as a wrong pg_dist_node row, into
// English. It is separate from package view, so that the Raft leader's log and the errors of the Citus packages can use
// the same messages.
package cituswording

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"matriarch/citus/plan"
)

// These fragments occur in several sentences.
const (
	foreignRow   = "pg_dist_node row $1 at $2 belongs to group $3, which is not part of this cluster: "
	ownerRefused = "role $1 owns table $2, but Citus cannot log in as that role to group $3 at $4, so creating, " +
		"copying and moving shards fails for all roles; "
)

// sentences holds the message template for each kind of result of a Citus metadata check. $1 to $9 are placeholders for
// the result's arguments.
var sentences = map[plan.FindingCode]string{
	plan.ExtensionMissing: "the database, the citus extension or schema matriarch is missing or out of date on " +
		"group $1",
	plan.CoordinatorRowMissing: "the coordinator has no row in pg_dist_node; expected $1",
	plan.PrimaryRowMissing:     "group $1 has no row in pg_dist_node; expected $2",
	plan.StandbyRowMissing:     "standby $2 of group $1 has no row in pg_dist_node",
	plan.GroupSequenceBehind:   "pg_dist_groupid_seq must be advanced past group number $1",
	plan.RowInactive:           "pg_dist_node row $1 of group $2 at $3 is inactive or has hasmetadata = false",
	plan.RowSurplus:            "pg_dist_node row $1 of group $2 at $3 must be removed",
	plan.RowDeleted:            "pg_dist_node row $1 at $2 is missing on the coordinator",
	plan.RowWrong:              "pg_dist_node row $1 has wrong attributes: $rows",
	plan.AddressWrong:          "pg_dist_node row $1 of group $2 points to $3; expected $4",
	plan.CopyAddressWrong:      "pg_dist_node row $1 points to $3 on group $2; expected $4",
	plan.CopyRowMissing:        "pg_dist_node row $1 at $3 is missing on group $2",
	plan.CopyRowSurplus:        "pg_dist_node row $1 at $3 on group $2 does not match the coordinator's metadata",
	plan.PoolEntryWrong:        "pg_dist_poolinfo entry for node ID $1 is missing or wrong on group $2; expected $3",
	plan.PoolEntrySurplus:      "pg_dist_poolinfo entry for node ID $1 is no longer needed on group $2",
	plan.RecoveryDue:           "prepared transactions of group $1 are due for recovery",
	plan.BlocksUnrecorded:      "the sequence ranges that group $1 has used must be recorded",

	plan.WrongServer: "the server of group $1 at $2 is not the expected primary (in recovery: $3, timeline $4, " +
		"expected timeline $5)",
	plan.DatabaseDropped: "database $3 was dropped on group $1 at $2, and Matriarch does not recreate dropped " +
		"databases: create it there manually, or stop managing it with 'matriarch config set databases=...'",
	plan.ExtensionDropped: "extension citus was dropped on group $1 at $2, and Matriarch does not recreate it: see " +
		"'matriarch runbook citus-metadata' before you do",
	plan.ShardsOrphaned: "the orphaned shards on group $1 still contain their data: $2 in all, such as $3",
	plan.WrongLocalGroup: "the primary of group $1 has group number $2 in pg_dist_local_group: it was previously " +
		"registered as another group",
	// Activating the node manually would reset the worker's sequences to values that it has already used.
	plan.MetadataLost: "the primary of group $1 is registered in pg_dist_node but has no Citus metadata: restore it, " +
		"or have Matriarch reactivate it by running UPDATE pg_dist_node SET isactive = false WHERE nodeid = $2 on " +
		"the coordinator",
	plan.VersionMismatch: "distributed queries fail on the primary of group $1, which has Citus library $2, package " +
		"$3 and extension $4: 'matriarch upgrade citus' loads the package and runs ALTER EXTENSION citus UPDATE",
	plan.MemberIsClone: "pg_dist_node row $1 registers $2, a member of group $3, as a Citus clone: do not promote " +
		"it; " +
		"run SELECT citus_remove_clone_node('$4', $5) on the coordinator",
	plan.MemberHasShards: "pg_dist_node row $1 registers $2, a member of group $3, as the primary of group $4, so $2 " +
		"may have " +
		"the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'",
	plan.ForeignClone: foreignRow + "it is a Citus clone; remove it with citus_remove_clone_node('$4', $5)",
	plan.ForeignPrimary: foreignRow + "move its shards away with citus_drain_node('$4', $5), then remove it with " +
		"citus_remove_node('$4', $5)",
	plan.ForeignSecondary: foreignRow + "remove it with citus_remove_node('$4', $5)",
	plan.OwnerCannotLogIn: ownerRefused + "run ALTER ROLE $5 LOGIN on every group",
	plan.OwnerWithoutPassword: ownerRefused + "store its password in pg_dist_authinfo with 'matriarch citus " +
		"set-password $5'",
	plan.PoolsFail:  "Citus cannot connect through the connection pool of $pools",
	plan.TaskFailed: "rebalance task $1 failed (retries: $2): $3",

	plan.NoCoordinator: "the coordinator has no primary, so pg_dist_node cannot be checked",
	plan.RowAwaitsPrimaries: "group $1 is not in pg_dist_node yet: Citus can add a group only while every registered " +
		"group has a primary (groups without a primary: $2)",
	plan.RowAwaitsSync: "group $1 is not in pg_dist_node yet: Citus can add a group only when all other groups are " +
		"reachable and in sync",
	plan.SyncPending: "Citus has not synced the metadata of group $1 yet",
	plan.AdoptionAwaited: "group $1 ($2) is not managed yet: run 'matriarch join --adopt' on the host of its " +
		"primary, and start matriarch there",
	plan.RestoreAwaited: "group $1 ($2) is not managed yet: run 'matriarch join --from-backup --group $1' on a new " +
		"host, and start matriarch there",
	plan.RowsLocked: "pg_dist_node is locked in $holder",

	plan.ReadFailed:      "$1",
	plan.NoPrimary:       "group $1 has no primary",
	plan.DatabaseGone:    "the database was dropped on this server",
	plan.DatabasePending: "the database does not exist on this server yet",

	plan.UnexpectedPrimary: "the server of group $1 at $2 is not the expected primary",
	plan.AddressStale:      "pg_dist_node row $1 of group $2 points to $3 on group $4; expected $5",
	plan.Unsynced:          "the Citus metadata of group $1 is not in sync",
	plan.MovesUnknown:      "cannot determine whether shards are moving: $1",
	plan.JobActive: "rebalance job $1 of database $2 is $3, $4 of $5 moves done ('matriarch citus rebalance " +
		"--stop' cancels it)",
	plan.ShardMoving: "shard $1 of table $2 in database $3 is moving from $4 to $5",
}

// Describe returns the English message for one result of a Citus metadata check, such as a wrong pg_dist_node row. The
// message begins with the database's name if the result has one. Describe returns "" for the zero value. The result's
// arguments are inserted into the message literally, and a missing argument is treated as empty.
func Describe(f plan.Finding) string {
	sentence, known := sentences[f.Code]
	if !known { // The value is empty, or comes from a newer or a compromised node.
		return strings.Join(append([]string{string(f.Code)}, f.Args...), " ")
	}
	sentence = os.Expand(sentence, func(name string) string {
		switch name {
		case "rows":
			return describeRows(f.Rows)
		case "holder":
			return DescribeHolder(f.Holder) + ": " + DescribeRemedy(f.Holder)
		case "pools":
			return strings.ReplaceAll(strings.Join(f.Args, "\n"), "\n", ", nor of ")
		}
		if n, _ := strconv.Atoi(name); n <= len(f.Args) {
			return f.Args[n-1]
		}
		return ""
	})
	if f.Database != "" {
		return f.Database + ": " + sentence
	}
	return sentence
}

// DescribeEach returns one message for each result of a Citus metadata check.
func DescribeEach(findings []plan.Finding) (out []string) {
	for _, f := range findings {
		out = append(out, Describe(f))
	}
	return out
}

// Join returns the messages for several results of a Citus metadata check, separated by semicolons.
func Join(findings []plan.Finding) string { return strings.Join(DescribeEach(findings), "; ") }

// DescribeFailures returns the error text of one reconciliation of the Citus metadata, followed by a line for each
// problem that was found in a database.
func DescribeFailures(err string, problems []plan.Finding) string {
	for _, p := range problems {
		err += "\ndatabase " + Describe(p)
	}
	return strings.TrimPrefix(err, "\n")
}

// describeRows formats a pg_dist_node row as it is, and the same row as it should be. It shows only the columns that
// Matriarch can correct.
func describeRows(rows []plan.Row) string {
	var out []string
	for _, r := range rows {
		state := "active"
		if !r.Active {
			state = "inactive"
		}
		if r.Group == 0 && r.IsPrimary() && !r.Synced {
			state += " and unsynced"
		}
		out = append(out, fmt.Sprintf("%s %s of group %d in cluster %s", state, r.Role, r.Group, r.Cluster))
	}
	return strings.Join(out, "; expected ")
}
