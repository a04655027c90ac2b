package cmdutil

import (
	"context"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// WarnOfUnloggedTables names the unlogged tables that a group is about to lose. The warning is not part of a question,
// so that it also appears with --yes and --dry-run.
func WarnOfUnloggedTables(ctx context.Context, f *Factory, cl Client, st view.Status, id fsm.GroupID) {
	var members []fsm.Node
	for _, n := range st.State.Members(id) {
		switch _, isSilent := st.Silence(n.ID); {
		case isSilent:
		case n.ID == st.State.Groups[id].Lease.Holder: // A standby may not have replayed the newest table yet.
			members = slices.Insert(members, 0, n)
		default:
			members = append(members, n)
		}
	}
	if warning := admin.UnloggedWarning(ctx, id, members, cl); warning != "" {
		tty.Of(f.Err).Linef("Warning: %s", warning)
	}
}
