package api

import (
	"slices"
	"time"

	"matriarch/internal/view"
)

// problemList is the answer of /troubles.
type problemList struct {
	At       time.Time      `json:"at"`
	Complete bool           `json:"complete"`         // Only the Raft leader knows all problems.
	Leader   string         `json:"leader,omitempty"` // the address of the leader's API
	Summary  *view.Summary  `json:"summary,omitempty"`
	Problems []view.Problem `json:"troubles"`
}

// problemsView asks no other node. A follower therefore gives no summary, and does not claim that the leader failed to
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
