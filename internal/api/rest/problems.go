package rest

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

// problemsView returns the response that lists the cluster's problems. It uses only this node's status, and never
// queries the Raft leader. On a follower, it therefore omits the summary, and omits the warning that the leader did not
// answer.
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
