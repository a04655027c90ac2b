package api

import (
	"time"

	"matriarch/internal/view"
)

// failsafe is the body of /failsafe. It comes from the node's agent, because the replicated state cannot change while
// failsafe mode is active.
type failsafe struct {
	On             bool       `json:"failsafe"`
	Active         bool       `json:"failsafe_active"` // This node stays primary on the members' pledges.
	Since          *time.Time `json:"since,omitempty"`
	LeaseRemaining int64      `json:"lease_remaining_ms"`
	Reason         string     `json:"reason,omitempty"`
	// Refusals holds the reason of each member that did not pledge in the last round.
	Refusals map[string]string `json:"without,omitempty"`
	// PledgeRemaining is how long this node's own pledge to another primary is valid.
	PledgeRemaining int64 `json:"word_remaining_ms,omitempty"`
}

func failsafeView(st view.Status) any {
	out := failsafe{Refusals: map[string]string{}}
	if st.Self == nil {
		return out
	}
	out.LeaseRemaining = st.Self.LeaseLeft.Milliseconds()
	f := st.Self.Failsafe
	if f == nil {
		return out
	}
	out.On, out.Active, out.Reason = f.On, f.Active, f.Rule+" "+f.Name
	out.PledgeRemaining = f.PledgeLeft.Milliseconds()
	if f.Active {
		out.Since = &f.Since
	}
	for id, why := range f.Refusals {
		out.Refusals[st.State.Name(id)] = why
	}
	return out
}
