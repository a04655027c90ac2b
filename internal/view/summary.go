package view

import "time"

// Summary answers what a person who was paged asks first. It tells times as ages, so it is the same in every zone.
type Summary struct {
	Grade    Grade         `json:"grade,omitempty"` // of the headline; empty: all is well
	Sign     string        `json:"sign,omitempty"`  // X down, ! risk, = no automatic failover, ? old picture
	Headline string        `json:"headline"`        // whether clients can write
	Now      string        `json:"now,omitempty"`   // what Matriarch does; empty: nothing is under way
	You      string        `json:"you,omitempty"`   // the reader's next step; empty: none
	Runbook  string        `json:"runbook,omitempty"`
	Last     string        `json:"last,omitempty"` // what changed last
	Age      time.Duration `json:"age_ns"`         // of the picture, when the node answered
	Old      bool          `json:"old,omitempty"`  // the picture may no longer be true
}

func summary(st Status, f Cluster) Summary {
	s := Summary{Headline: "All groups take writes", Age: st.Raft.LastContact, Old: st.blind()}
	if !f.Healthy {
		t := f.Findings[0]
		s.Grade, s.Sign, s.Headline = t.Grade, t.Grade.Sign(), t.Text
	}
	return s
}
