// Package citusview turns the typed results of the Citus metadata checks, such as a wrong pg_dist_node row, into
// English. It is separate from package view, so that the Raft leader's log and the errors of the Citus packages can use
// the same messages.
package citusview

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"matriarch/citus/plan"
	"matriarch/pgmanager/pgconf"
)

// These fragments occur in several sentences.
const (
	foreignRow   = "row $1 at $2 belongs to group $3, which the cluster does not have: "
	ownerRefused = "role $1 owns table $2, and Citus cannot log in as it to group $3 at $4: making, copying and " +
		"moving tables fails for all roles; "
)

// sentences holds the message template for each kind of result of a Citus metadata check. $1 to $9 are placeholders for
// the result's arguments.
var sentences = map[plan.FindingCode]string{
	plan.ExtensionMissing:      "group $1 lacks the database, the extension or table matriarch.conductor",
	plan.CoordinatorRowMissing: "coordinator has no row; wanted $1",
	plan.PrimaryRowMissing:     "group $1 has no row; wanted $2",
	plan.StandbyRowMissing:     "standby $2 of group $1 has no row",
	plan.GroupSequenceBehind:   "pg_dist_groupid_seq is not past group $1",
	plan.RowInactive:           "row $1 of group $2 at $3 is inactive or without metadata",
	plan.RowSurplus:            "row $1 of group $2 at $3 must be removed",
	plan.RowDeleted:            "row $1 at $2 missing on the coordinator",
	plan.RowWrong:              "row $1 was $rows",
	plan.AddressWrong:          "row $1 of group $2 led to $3; wanted $4",
	plan.CopyAddressWrong:      "row $1 led to $3 in the copy of group $2; wanted $4",
	plan.CopyRowMissing:        "row $1 at $3 missing in the copy of group $2",
	plan.CopyRowSurplus:        "row $1 at $3 left over in the copy of group $2",
	plan.PoolEntryWrong:        "pool entry of row $1 missing or different on group $2; wanted $3",
	plan.PoolEntrySurplus:      "pool entry of row $1 left over on group $2",
	plan.RecoveryDue:           "prepared transactions of group $1 due for recovery",
	plan.BlocksUnrecorded:      "record the used sequence blocks of group $1",

	plan.WrongServer: "server of group $1 at $2 is not the wanted primary (in recovery $3, timeline $4, wanted $5)",
	plan.DatabaseDropped: "group $1 at $2 has no database $3 any more: it was dropped, and Matriarch creates a " +
		"database only once; create it there yourself, or take it off the list: 'matriarch config set databases=...'",
	plan.WrongLocalGroup: "server of group $1 calls itself group $2: it was registered elsewhere before",
	// Activating the node by hand would reset the worker's sequences to values that it has already used.
	plan.MetadataLost: "server of group $1 is registered but holds no metadata: restore it, or have Matriarch " +
		"activate it by running UPDATE pg_dist_node SET isactive = false WHERE nodeid = $2 on the coordinator",
	plan.MemberIsClone: "row $1 registers $2, a member of group $3, as a Citus clone: do not promote it; " +
		"run SELECT citus_remove_clone_node('$4', $5) on the coordinator",
	plan.MemberHasShards: "row $1 registers $2, a member of group $3, as the primary of group $4, so $2 may have " +
		"the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'",
	plan.ForeignClone: foreignRow + "it is a Citus clone; remove it with citus_remove_clone_node('$4', $5)",
	plan.ForeignPrimary: foreignRow + "move its shards away with citus_drain_node('$4', $5), then remove it with " +
		"citus_remove_node('$4', $5)",
	plan.ForeignSecondary:     foreignRow + "remove it with citus_remove_node('$4', $5)",
	plan.OwnerCannotLogIn:     ownerRefused + "run ALTER ROLE $5 LOGIN there and on all other groups",
	plan.OwnerWithoutLinkRole: ownerRefused + "run GRANT " + pgconf.LinkRole + " TO $5 there",
	plan.OwnerWithoutPassword: ownerRefused + "put its password into pg_dist_authinfo on every node",
	plan.PoolsFail:            "Citus does not get through the connection pool of $pools",
	plan.TaskFailed:           "task $1, tried again $2 times: $3",

	plan.NoCoordinator: "the coordinator has no primary, so its rows cannot be compared",
	plan.RowAwaitsPrimaries: "group $1 has no row: Citus adds one only when each group that is registered has a " +
		"primary, and group $2 has none",
	plan.RowAwaitsSync: "group $1 has no row yet: Citus adds one as soon as all others answer and are in sync",
	plan.SyncPending:   "Citus has not synced the metadata of group $1 yet",
	plan.AdoptionAwaited: "group $1 ($2) is not managed yet: run 'matriarch join --adopt' on the host of its " +
		"primary, and start matriarch there",
	plan.RestoreAwaited: "group $1 ($2) is not managed yet: run 'matriarch join --from-backup --group $1' on a new " +
		"host, and start matriarch there",
	plan.RowsLocked: "pg_dist_node is locked in $holder",

	plan.ReadFailed:      "$1",
	plan.NoPrimary:       "group $1 has no primary now",
	plan.DatabaseGone:    "the database was dropped there",
	plan.DatabasePending: "the database does not exist there yet",

	plan.UnexpectedPrimary: "the server of group $1 at $2 is not the expected primary",
	plan.AddressStale:      "row $1 of group $2 leads to $3 in the copy of group $4, wanted $5",
	plan.Unsynced:          "metadata of group $1 is not in sync",
	plan.MovesUnknown:      "cannot tell whether shards move: $1",
	plan.JobActive:         "rebalance job $1 of database $2 is $3, $4 of $5 moves done",
	plan.ShardMoving:       "shard $1 of $2 in database $3 moves from $4 to $5",
}

// Describe returns the message for one result of a Citus metadata check, prefixed with the database's name if the
// result has one. It returns "" for the zero value. Placeholders inside arguments are not expanded, and a missing
// argument is treated as empty.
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

// describeRows describes an actual pg_dist_node row and the wanted row. It shows only the columns that Matriarch can
// correct.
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
	return strings.Join(out, "; wanted ")
}
