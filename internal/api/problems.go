package api

import (
	"time"

	"matriarch/internal/view"
)

// problemList is the answer of /troubles.
type problemList struct {
	At       time.Time      `json:"at"`
	Complete bool           `json:"complete"`         // this node is the Raft leader, which alone knows of every trouble
	Leader   string         `json:"leader,omitempty"` // the address of the leader's API
	Summary  *view.Summary  `json:"summary,omitempty"`
	Problems []view.Problem `json:"troubles"`
}

// problemsView asks no other node. So a follower gives no headline, and does not claim that the leader failed to answer.
func problemsView(st view.Status) any {
	f := view.NewCluster(st)
	out := problemList{At: st.At, Complete: st.Raft.Leads, Leader: st.State.Nodes[st.Raft.Leader].API, Problems: []view.Problem{}}
	if st.Raft.Leads || st.Raft.Leader == "" {
		out.Summary = &f.Summary
	}
	for _, t := range f.Problems {
		if t.Code != "old-picture" {
			out.Problems = append(out.Problems, t)
		}
	}
	return out
}
