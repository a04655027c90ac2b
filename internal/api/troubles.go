package api

import (
	"time"

	"matriarch/internal/view"
)

// troubles is the answer of /troubles.
type troubles struct {
	At       time.Time      `json:"at"`
	Complete bool           `json:"complete"`         // this node is the Raft leader, which alone knows of every trouble
	Leader   string         `json:"leader,omitempty"` // the address of the leader's API
	Summary  *view.Summary  `json:"summary,omitempty"`
	Troubles []view.Problem `json:"troubles"`
}

// troublesView asks no other node. So a follower gives no headline, and does not claim that the leader failed to answer.
func troublesView(st view.Status) any {
	f := view.NewCluster(st)
	out := troubles{At: st.At, Complete: st.Raft.Leads, Leader: st.State.Nodes[st.Raft.Leader].API, Troubles: []view.Problem{}}
	if st.Raft.Leads || st.Raft.Leader == "" {
		out.Summary = &f.Summary
	}
	for _, t := range f.Findings {
		if t.Code != "old-picture" {
			out.Troubles = append(out.Troubles, t)
		}
	}
	return out
}
