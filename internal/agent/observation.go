package agent

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Observation is the result of one query of PostgreSQL's state.
type Observation struct {
	PG         decide.Postgres // Senders do not have Missing filled in yet.
	Conf       decide.Conf     // the effective configuration
	Version    int
	Conditions fsm.Conditions
	Slots      []decide.SlotSeen

	Flushed    fsm.WALPosition // how far the WAL is durable, without the epoch; zero if unknown
	Archived   fsm.Archived    // how much of a primary's WAL is archived
	ReceiveLSN fsm.LSN
	ApplyDelay string // a standby's recovery_min_apply_delay, or empty
	Replay     Replay

	PendingRestart []string // the parameters whose change takes effect only after a restart
	IsPendingStale bool     // PendingRestart was computed before the last reload.
	LowersLimits   bool     // see fsm.Report.LowersLimits
	SyncResets     uint64   // how often an ALTER SYSTEM SET synchronous_standby_names was undone; 0 if unknown

	// The old data directories and WAL that were kept instead of being deleted.
	SetAsideCount int
	SetAsidePaths []string
}

// Replay describes how current a standby's data is.
type Replay struct {
	Paused bool      `json:"paused,omitempty"` // by pg_wal_replay_pause
	At     time.Time `json:"at,omitzero"`      // the commit time of the last replayed transaction
}

// WALEnd describes the end of the WAL on a standby's disk.
type WALEnd struct {
	Timeline      fsm.Timeline
	LSN           fsm.LSN // the end of the last complete record
	Extent        fsm.WALExtent
	ReplayBlocker string // what blocks replay, for display; empty if nothing does
}
