package pause

import (
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// Mode returns the mode that Prepare chose.
func (p *Pause) Mode() Mode { return p.opts.Mode }

// Transactions returns the transactions that hold the locks, by group.
func (p *Pause) Transactions() map[fsm.GroupID]pgx.Tx {
	all := map[fsm.GroupID]pgx.Tx{}
	for _, s := range p.participants {
		all[s.group] = s.tx
	}
	return all
}

// Mutex returns the mutex that a ping needs.
func (p *Pause) Mutex() *sync.Mutex { return &p.mu }
