package main

import (
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// warnOfUnloggedTables names the unlogged tables that a group is about to lose. The warning is not part of a question,
// so that it also appears with --yes and --dry-run.
func (p *program) warnOfUnloggedTables(c *cli.Context, cl cluster, st view.Status, id fsm.GroupID) {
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
	if warning := admin.UnloggedWarning(c.Context, id, members, cl); warning != "" {
		tty.Of(p.err).Linef("Warning: %s", warning)
	}
}
