package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/internal/leader"
)

// Metadata is the displayable result of the Raft leader's last attempt to bring Citus's pg_dist_node in line with the
// cluster state. Its differences and errors are English messages.
type Metadata struct {
	leader.MetadataReport

	Differences []string `json:"differences,omitempty"`
	Error       string   `json:"error,omitempty"` // why the reconciliation failed
	Waits       []string `json:"waits,omitempty"`
}

// Verdict summarizes the state of the Citus metadata as "in sync" or "not in sync". A group without a primary cannot be
// checked. If such groups exist and all other groups are in sync, Verdict returns a text that names the unchecked
// groups.
func (m Metadata) Verdict() string {
	if !m.Synced || m.Error != "" {
		return "not in sync"
	}
	var unchecked []string
	for _, database := range m.Rows {
		for _, row := range database.Rows {
			name := fmt.Sprint("group ", row.Group)
			if row.Role == plan.RolePrimary && !row.Answered && !slices.Contains(unchecked, name) {
				unchecked = append(unchecked, name)
			}
		}
	}
	if len(unchecked) > 0 {
		return "unknown on " + strings.Join(unchecked, " and ") + " (no primary), in sync elsewhere"
	}
	return "in sync"
}

// listFailingDatabases returns the databases in which the Raft leader has found a defect that makes the distributed
// queries of clients fail.
func (m Metadata) listFailingDatabases() (names []string) {
	for _, problem := range m.Problems {
		if problem.FailsQueries() {
			names = append(names, problem.Database)
		}
	}
	for _, report := range m.Rows {
		if report.Misroutes {
			names = append(names, report.Database)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// ContradictsMetadata reports whether queries fail although the Raft leader has found the Citus metadata in sync. The
// cause may be one that 'matriarch citus status' also tests, such as a connection pooler, so the verdict is not shown.
func (c Cluster) ContradictsMetadata() bool {
	return c.Metadata != nil && c.Metadata.Synced && slices.ContainsFunc(c.Problems, func(p Problem) bool {
		return p.Code == problemClientsFail || p.Code == problemCitusVersion
	})
}

// newMetadata converts the Raft leader's report on the Citus metadata to its displayable form. It returns nil if r is
// nil.
func newMetadata(r *leader.MetadataReport) *Metadata {
	if r == nil {
		return nil
	}
	return &Metadata{
		MetadataReport: *r, Error: plan.DescribeFailures(r.Error, r.Problems),
		Differences: plan.DescribeEach(r.Differences), Waits: plan.DescribeEach(r.Waits),
	}
}

// CitusStatus is the state of the Citus metadata in one database, with its differences and errors as English messages.
type CitusStatus struct {
	citus.DatabaseStatus

	Nodes       []CitusNode `json:"nodes"`
	Differences []string    `json:"differences,omitempty"`
	Problems    []string    `json:"problems,omitempty"`
	Waits       []string    `json:"waits,omitempty"`
	RepairError string      `json:"repair_error,omitempty"` // why the Raft leader's last reconciliation failed

	AwaitingStandbys []string `json:"awaiting_standbys,omitempty"`
}

// AddRepairErrors copies the Raft leader's last errors from st to the databases that are not in sync.
func AddRepairErrors(databases []CitusStatus, st Status) {
	if st.Metadata == nil {
		return
	}
	for _, report := range st.Metadata.Rows {
		for i, d := range databases {
			if d.Database == report.Database && !d.InSync() {
				databases[i].RepairError = strings.ReplaceAll(report.Error, "\n", "; ")
			}
		}
	}
}

// CitusNode holds the pg_dist_node rows that were read from one primary, or an error message if the read failed.
type CitusNode struct {
	citus.NodeStatus

	Error string `json:"error,omitempty"`
}

// NewCitusStatus converts the typed differences, problems and errors of a database's status to English messages.
func NewCitusStatus(d citus.DatabaseStatus) CitusStatus {
	s := CitusStatus{
		DatabaseStatus: d, Differences: plan.DescribeEach(d.Differences),
		Problems: plan.DescribeEach(d.Problems), Waits: plan.DescribeEach(d.Waits),
		AwaitingStandbys: plan.DescribeEach(d.AwaitingStandbys),
	}
	for _, n := range d.Nodes {
		s.Nodes = append(s.Nodes, CitusNode{n, n.Error.String()})
	}
	return s
}

func isUnderWay(r citus.Report) bool { return r.UnderWay.Code != "" }
