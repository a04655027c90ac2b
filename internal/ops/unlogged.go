package ops

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/api/admin"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// unloggedTimeout limits the query for a group's unlogged tables. It is short, because an operator who requests a
// failover must not wait long for a dead member.
const unloggedTimeout = 3 * time.Second

// UnloggedWarning returns a warning that names a group's unlogged tables, which are emptied when another server becomes
// the primary. It returns "" if the group has no such table. If no member answers, the warning says that the tables
// could not be listed.
func (r *Runner) UnloggedWarning(ctx context.Context, st view.Status, id fsm.GroupID) string {
	var calls sync.WaitGroup
	defer calls.Wait() // The remaining calls are cancelled first.
	ctx, cancel := context.WithTimeout(ctx, unloggedTimeout)
	defer cancel()
	var answers []chan []string
	for _, n := range st.State.Members(id) {
		if _, isSilent := st.Silence(n.ID); isSilent {
			continue
		}
		answer, position := make(chan []string, 1), len(answers)
		// The primary's answer is read first, because a standby may not have replayed the newest table yet.
		if n.ID == st.State.Groups[id].Lease.Holder {
			position = 0
		}
		answers = slices.Insert(answers, position, answer)
		calls.Go(func() {
			defer close(answer)
			if tables, err := admin.UnloggedTables.Send(ctx, r.Client, n, rpc.None{}); err == nil {
				var names []string
				for _, t := range tables {
					names = append(names, t.String())
				}
				answer <- names
			}
		})
	}
	for _, answer := range answers {
		switch names, ok := <-answer; {
		case len(names) > 0:
			return st.State.Label(id).Sprintf("These unlogged tables will be emptied{ in group}: %s. To keep a "+
				"table's rows, first run ALTER TABLE ... SET LOGGED.", strings.Join(names, ", "))
		case ok:
			return ""
		}
	}
	return st.State.Label(id).Expand("If {group} has unlogged tables, they will be emptied: they could not be listed.")
}
