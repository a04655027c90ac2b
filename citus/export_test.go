package citus

// The external tests use these internals.
var (
	ErrUndecided       = errUndecided
	ErrUnproven        = errUnproven
	SequenceRangeStart = sequenceRangeStart
	SequenceTriggerSQL = sequenceTriggerSQL
	ReadReachedBlocks  = readReachedBlocks
	ReadRecordedBlocks = readRecordedBlocks
	ExistingSession    = (*Pool).existingSession
	NextSequenceBlocks = nextSequenceBlocks
)
