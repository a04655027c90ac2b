package ui

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/admin"
)

// warnOfUnloggedTables adds the tables that a change of primary empties to the effects of an action.
func (a *plan) warnOfUnloggedTables(ctx context.Context, primary fsm.Node) {
	if warning := admin.UnloggedWarning(ctx, a.g.ID, []fsm.Node{primary}, a); warning != "" {
		a.effect("%s", warning)
	}
}
