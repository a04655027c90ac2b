package pause

import (
	"sync"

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

// Mutex returns the mutex that a ping needs.
func (h *Pause) Mutex() *sync.Mutex { return &h.Mu }
