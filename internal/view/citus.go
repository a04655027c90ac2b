package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/internal/leader"
	"matriarch/internal/view/citusview"
)

// Metadata is the result of the Raft leader's last reconciliation of pg_dist_node, with English messages in place of
// typed values.
type Metadata struct {
	leader.MetadataReport

	Differences []string `json:"differences,omitempty"`
	Error       string   `json:"error,omitempty"` // why the reconciliation failed
	Waits       []string `json:"waits,omitempty"`
}

// Verdict returns "in sync" or "not in sync". The metadata of a group without a primary cannot be read, so if there is
// such a group and all others are in sync, the result names the unchecked groups instead.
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

// newMetadata returns nil if there is no report.
func newMetadata(r *leader.MetadataReport) *Metadata {
	if r == nil {
		return nil
	}
	return &Metadata{
		MetadataReport: *r, Error: citusview.DescribeFailures(r.Error, r.Problems),
		Differences: citusview.DescribeEach(r.Differences), Waits: citusview.DescribeEach(r.Waits),
	}
}

// CitusStatus is the state of the Citus metadata in one database, with English messages in place of typed values.
type CitusStatus struct {
	citus.DatabaseStatus

	Nodes       []CitusNode `json:"nodes"`
	Differences []string    `json:"differences,omitempty"`
	Problems    []string    `json:"problems,omitempty"`
	Waits       []string    `json:"waits,omitempty"`
}

// CitusNode holds the pg_dist_node rows that were read from one primary, or an error message if the read failed.
type CitusNode struct {
	citus.NodeStatus

	Error string `json:"error,omitempty"`
}

// NewCitusStatus converts the typed differences, problems and errors of a database's status to English messages.
func NewCitusStatus(d citus.DatabaseStatus) CitusStatus {
	s := CitusStatus{
		DatabaseStatus: d, Differences: citusview.DescribeEach(d.Differences),
		Problems: citusview.DescribeEach(d.Problems), Waits: citusview.DescribeEach(d.Waits),
	}
	for _, n := range d.Nodes {
		s.Nodes = append(s.Nodes, CitusNode{n, citusview.Describe(n.Error)})
	}
	return s
}
