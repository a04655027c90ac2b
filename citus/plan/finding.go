package plan

import (
	"fmt"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/util/message"
)

// Finding is one diagnostic about the Citus metadata: a difference from the wanted state, a problem, or a reason to
// wait. It consists of a code and arguments, which findingcodes.go turns into a sentence. Users with the viewer
// role may read findings, so the arguments must not contain secrets.
type Finding struct {
	Code     FindingCode `json:"code"`
	Args     []string    `json:"args,omitempty"`
	Database string      `json:"database,omitempty"` // set only in a list that covers several databases
	Rows     []Row       `json:"rows,omitempty"`     // for the code RowWrong: the actual and the wanted row
	Holder   LockHolder  `json:"holder,omitzero"`    // for RowsLocked and UpkeepWaits: the blocking transaction
}

// FindingCode identifies the kind of a diagnostic about the Citus metadata.
type FindingCode string

// OnGroup is the argument of a finding that names the group on whose primary a table was read.
type OnGroup fsm.GroupID

// OtherGroup is the argument of a finding that names the group which Citus has recorded instead of the right one.
type OtherGroup fsm.GroupID

// arg is the text of an argument of a finding.
type arg[T any] = coded.Text[T]

var findingTable = coded.NewTable(newFinding)

func findingCode(code FindingCode) coded.Entry[FindingCode, Finding] { return findingTable.Entry(code) }

func newFinding(code FindingCode, args ...any) Finding {
	f := Finding{Code: code}
	for _, arg := range args {
		f.Args = append(f.Args, fmt.Sprint(arg))
	}
	return f
}

// Code implements coded.Any.
func (code FindingCode) Code() FindingCode { return code }

// With returns the finding of a code that has no arguments.
func (code FindingCode) With() Finding { return Finding{Code: code} }

// Is reports whether the finding has one of the codes.
func (f Finding) Is(codes ...coded.Any[FindingCode]) bool { return coded.IsOneOf(f.Code, codes...) }

// String returns the finding's sentence, after the database's name if it has one. It returns "" for the zero value.
func (f Finding) String() string {
	sentence, isKnown := findingTable.Describe(f.Code, f.Args)
	if !isKnown { // The value is empty, or comes from a newer or a compromised node.
		return strings.Join(append([]string{string(f.Code)}, f.Args...), " ")
	}
	if f.Database != "" {
		sentence = f.Database + ": " + sentence
	}
	return sentence + f.describeAttachment()
}

// FailsQueries reports whether the finding is a problem that makes the distributed queries of clients fail.
func (f Finding) FailsQueries() bool {
	return f.Is(DatabaseDropped, ExtensionDropped, MetadataLost, OwnerWithoutPassword, StalePassword)
}

// InDatabase returns a copy of findings with the Database field of each element set to database.
func InDatabase(database string, findings []Finding) (out []Finding) {
	for _, f := range findings {
		f.Database = database
		out = append(out, f)
	}
	return out
}

// LockHolder is a transaction that holds a lock for which Matriarch waits.
type LockHolder struct {
	Database string        `json:"database"`
	Group    fsm.GroupID   `json:"group"` // the group whose primary has the transaction
	Node     Addr          `json:"node"`
	Pid      int           `json:"pid,omitempty"` // 0: a prepared transaction
	GID      string        `json:"gid,omitempty"` // of a prepared transaction
	User     string        `json:"user"`
	App      string        `json:"app"`
	State    string        `json:"state"`   // as in pg_stat_activity
	Command  string        `json:"command"` // only the first word of its last statement
	Move     bool          `json:"move"`    // the statement moves shards
	Age      time.Duration `json:"age"`     // of the transaction
}

// DescribeEach returns one message for each result of a Citus metadata check.
func DescribeEach(findings []Finding) (out []string) {
	for _, f := range findings {
		out = append(out, f.String())
	}
	return out
}

// JoinFindings returns the messages for several results of a Citus metadata check, separated by semicolons.
func JoinFindings(findings []Finding) string { return message.Join(DescribeEach(findings), "; ") }

// DescribeFailures returns the error text of one reconciliation of the Citus metadata, followed by a line for each of
// the first few problems that were found in databases.
func DescribeFailures(err string, problems []Finding) string {
	for _, p := range problems[:min(len(problems), message.MaxListed)] {
		err += "\ndatabase " + p.String()
	}
	if others := len(problems) - message.MaxListed; others > 0 {
		err += fmt.Sprintf("\nand %d more", others)
	}
	return strings.TrimPrefix(err, "\n")
}

// describeRows formats a pg_dist_node row as it is, and the same row as it should be. It shows only the columns that
// Matriarch can correct.
func describeRows(rows []Row) string {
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
