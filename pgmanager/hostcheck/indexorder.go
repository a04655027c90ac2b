package hostcheck

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// The order of C.UTF-8 with which the indexes were built is stored as a parameter of pgformat.ManagerRole in template0.
// It thereby follows the data into backups and restores, but affects no session. Citus would copy a role's other
// parameters and its comment to other groups. pg_upgrade omits it, so the cluster state has it too.
const (
	storeOrderSQL  = "ALTER ROLE " + pgformat.ManagerRole + " IN DATABASE template0 SET matriarch.index_order = "
	storedOrderSQL = `SELECT coalesce(min(split_part(setting, '=', 2)), '')
		FROM pg_db_role_setting, unnest(setconfig) setting
		WHERE setrole = to_regrole('` + pgformat.ManagerRole + `') AND starts_with(setting, 'matriarch.index_order=')`
)

// UpdateIndexOrder compares the order of the indexes with hostOrder, which is that of this primary, and stores the
// result in the data. If the data has no order yet, it assumes the recorded one, or else hostOrder.
//
// If the orders differ, the result is hostOrder@changeID, which is no host's order, and unconfirmed names the databases
// whose fsm.SortOrderParameter does not have that value. Once there is none, the result is hostOrder. Each change of
// the order has another changeID, so an earlier confirmation never counts. The result is valid even with an error.
func (r *Reader) UpdateIndexOrder(
	ctx context.Context, recorded, hostOrder, changeID string,
) (order string, unconfirmed []string, _ error) {
	if r.databases == nil || hostOrder == "" {
		return recorded, nil, nil
	}
	order = cmp.Or(r.storedOrder, recorded, hostOrder)
	if order != hostOrder {
		if !strings.HasPrefix(order, hostOrder+"@") {
			order = hostOrder + "@" + changeID
		}
		unconfirmed = r.listUnconfirmed(order)
	}
	if len(unconfirmed) == 0 {
		order = hostOrder
	}
	if order == r.storedOrder {
		return order, unconfirmed, nil
	}
	err := r.Sessions.Exec(ctx, "store the order of the indexes", storeOrderSQL+pgformat.QuoteLiteral(order))
	if err == nil {
		r.storedOrder = order
	}
	return order, unconfirmed, err
}

// listUnconfirmed returns the databases that may use C.UTF-8, and do not have the confirmation. The confirmations are
// in a shared catalog, so an operator can also give one for a database that cannot be read.
func (r *Reader) listUnconfirmed(confirmation string) (names []string) {
	isIndexOrder := func(need fsm.HostNeed) bool { return need.Kind == fsm.NeedIndexOrder }
	for _, db := range r.databases {
		if db.confirmation != confirmation && (!db.isKnown || slices.ContainsFunc(db.needs, isIndexOrder)) {
			names = append(names, strings.ToValidUTF8(db.name, "?"))
		}
	}
	slices.Sort(names)
	return names
}
