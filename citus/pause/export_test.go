package pause

import (
	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// Mode returns the mode that Prepare chose.
func (h *Pause) Mode() Mode { return h.opts.Mode }

// Transactions returns the transactions that hold the locks, by group.
func (h *Pause) Transactions() map[fsm.GroupID]pgx.Tx {
	all := map[fsm.GroupID]pgx.Tx{}
	for _, s := range h.participants {
		all[s.group] = s.tx
	}
	return all
}
