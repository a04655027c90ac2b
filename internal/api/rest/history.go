package rest

import (
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// historyView returns the response to GET /history, which lists the timeline switches of the node's group. As in
// Patroni, each entry has the former timeline, the LSN of the switch, the reason, the time and the new primary.
func historyView(st view.Status) any {
	out, g := [][]any{}, ownGroup(st)
	for _, gr := range g.Grants {
		if gr.Parent == 0 || gr.Parent == gr.Timeline {
			continue
		}
		at := ""
		for _, h := range st.State.History[g.ID] {
			if h.Kind == fsm.EventPromoted && h.Epoch == gr.Epoch {
				at = h.At.UTC().Format(time.RFC3339Nano)
			}
		}
		out = append(out, []any{gr.Parent, gr.Fork, "no recovery target specified", at, st.State.Name(gr.Holder)})
	}
	return out
}
