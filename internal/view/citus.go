package view

import (
	"matriarch/citus"
	"matriarch/internal/leader"
	"matriarch/internal/view/citusview"
)

// Metadata is the Raft leader's report on the Citus metadata, with sentences in place of its findings.
type Metadata struct {
	leader.MetadataReport

	Differences []string `json:"differences,omitempty"`
	Error       string   `json:"error,omitempty"` // Error includes the problems.
	Waits       []string `json:"waits,omitempty"`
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

// CitusStatus is the status of one database's metadata, with sentences in place of its findings.
type CitusStatus struct {
	citus.DatabaseStatus

	Nodes       []CitusNode `json:"nodes"`
	Differences []string    `json:"differences,omitempty"`
	Problems    []string    `json:"problems,omitempty"`
	Waits       []string    `json:"waits,omitempty"`
}

// CitusNode is the metadata on one primary, with a sentence if it could not be read.
type CitusNode struct {
	citus.NodeStatus

	Error string `json:"error,omitempty"`
}

// NewCitusStatus words the findings of a status.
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
