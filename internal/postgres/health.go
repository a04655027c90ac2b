package postgres

import (
	"context"
	"os"

	"matriarch/fsm"
)

// Try implements agent.Postgres.
func (p *Postgres) Try(ctx context.Context, primary bool, connected func()) fsm.Trial {
	return p.m.Monitor.Probe(ctx, primary, connected)
}

// Disks implements agent.Postgres.
func (p *Postgres) Disks() []fsm.Disk { return p.m.Data.Disks() }

// IsPostmasterFrozen implements agent.Sentinel. It touches no file but the kernel's, as the disk may hang.
func (s *Sentinel) IsPostmasterFrozen() bool { return frozen(s.Status().Postmaster) }

// frozen reports whether a process exists and is stopped by a signal.
func frozen(pid int) bool {
	b, err := os.ReadFile(procFile(pid, "stat"))
	if err != nil {
		return false
	}
	state := stateOf(b)
	return state == 'T' || state == 't'
}
