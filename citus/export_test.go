package citus

import (
	"context"

	"matriarch/citus/plan"
)

// The external tests use these internals.
var (
	ErrUndecided       = errUndecided
	OwnersSQL          = ownersSQL
	ErrUnproven        = errUnproven
	SequenceRangeStart = sequenceRangeStart
	SequenceTriggerSQL = sequenceTriggerSQL
	ReadReachedBlocks  = readReachedBlocks
	ReadRecordedBlocks = readRecordedBlocks
	ExistingSession    = (*Pool).existingSession
	NextSequenceBlocks = nextSequenceBlocks
)

// EnsureDatabase runs ensureDatabase outside a round.
func (p *Pool) EnsureDatabase(ctx context.Context, term uint64, addr plan.Addr, database string) error {
	p.Gate.mu.Lock()
	defer p.Gate.mu.Unlock()
	p.setTerm(term)
	return p.ensureDatabase(ctx, addr, database, nil, nil)
}
