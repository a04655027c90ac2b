package rest

import (
	"time"

	"matriarch/internal/view"
)

// failsafe is the response to GET /failsafe. In failsafe mode a primary stays writable without a Raft majority, as long
// as every other member of its group promises not to be promoted. The values come from the node's agent, because the
// replicated state cannot change without a majority.
type failsafe struct {
	On             bool       `json:"failsafe"`
	Active         bool       `json:"failsafe_active"` // This node is primary only through failsafe mode.
	Since          *time.Time `json:"since,omitempty"`
	LeaseRemaining int64      `json:"lease_remaining_ms"`
	Reason         string     `json:"reason,omitempty"`
	// Refusals says, by member name, why a member refused the primary's last request to remain a standby.
	Refusals map[string]string `json:"refusals,omitempty"`
	// PledgeRemaining is how many more milliseconds this node has promised a primary to remain a standby.
	PledgeRemaining int64 `json:"pledge_remaining_ms,omitempty"`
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
	out.On = f.On
	out.Active = f.Active
	out.Reason = f.Rule + " " + f.Name
	out.PledgeRemaining = f.PledgeLeft.Milliseconds()
	if f.Active {
		out.Since = &f.Since
	}
	for id, why := range f.Refusals {
		out.Refusals[st.State.Name(id)] = why
	}
	return out
}
