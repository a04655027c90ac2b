package ui

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/admin"
)

// warnOfUnloggedTables adds the tables that a change of primary empties to the effects of an action.
func (a *plan) warnOfUnloggedTables(ctx context.Context, primary fsm.Node) {
	list := func(ctx context.Context, n fsm.Node) (tables []admin.UnloggedTable, err error) {
		err = a.call(ctx, n, admin.CallUnloggedTables, struct{}{}, &tables)
		return tables, err
	}
	if warning := admin.UnloggedWarning(ctx, a.g.ID, []fsm.Node{primary}, list); warning != "" {
		a.effect("%s", warning)
	}
}
