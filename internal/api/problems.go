package api

import (
	"slices"
	"time"

	"matriarch/internal/view"
)

// problemList is the response of the endpoint that lists the cluster's problems.
type problemList struct {
	At       time.Time      `json:"at"`
	Complete bool           `json:"complete"`         // Only the Raft leader knows all problems.
	Leader   string         `json:"leader,omitempty"` // the address of the leader's API
	Summary  *view.Summary  `json:"summary,omitempty"`
	Problems []view.Problem `json:"problems"`
}

// problemsView lists the cluster's problems from this node's status alone. On a Raft follower it omits the summary and
// the warning that the leader did not answer, because the leader was never queried.
func problemsView(st view.Status) any {
	c := view.NewCluster(st)
	out := problemList{At: st.At, Complete: st.Raft.Leads, Leader: st.State.Nodes[st.Raft.Leader].API}
	if st.Raft.Leads || st.Raft.Leader == "" {
		out.Summary = &c.Summary
	}
	out.Problems = slices.DeleteFunc(append([]view.Problem{}, c.Problems...), func(p view.Problem) bool {
		return p.Code == view.ProblemStaleState
	})
	return out
}
