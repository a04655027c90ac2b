package pgmanager

import (
	"context"
	"slices"
	"time"

	"matriarch/fsm"
)

// pulseSQL returns a text that changes when the server writes or replays WAL, reloads, or changes its replication. It
// costs a fraction of observe.sql, and like that query it reads no table or view.
const pulseSQL = `SELECT concat_ws(' ', pg_conf_load_time(), pg_current_snapshot(),
	CASE WHEN pg_is_in_recovery()
		THEN (SELECT ROW(pid, status, flushed_lsn, pg_last_wal_replay_lsn(), pg_is_wal_replay_paused())::text
			FROM pg_stat_get_wal_receiver())
		ELSE ROW(pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn())::text END,
	ARRAY(SELECT ROW(pid, state, sync_state, flush_lsn, replay_lsn) FROM pg_stat_get_wal_senders()),
	ARRAY(SELECT l FROM pg_get_replication_slots() l))`

// maxRestAge is for how long an observation is repeated. It bounds the age of what the pulse does not show.
const maxRestAge = 5 * time.Second

// restingState is the last full observation of ObserveChanges. It is guarded by the lock of the monitoring session.
type restingState struct {
	observation Observation
	observedAt  time.Time
	pulse       string // from just before the observation; empty if it was not read
	isAtRest    bool   // The server had written no WAL since the observation before, and waited for nothing.
}

// ObserveChanges is like Observe, for a caller that observes the server all the time. While the server is at rest, a
// small query shows that nothing has changed, and the previous observation is returned.
func (m *Monitor) ObserveChanges(ctx context.Context) Observation {
	return m.observe(ctx, m.queryIfChanged)
}

func (m *Monitor) queryIfChanged(ctx context.Context) (Observation, error) {
	last, pulse := m.resting, ""
	m.resting = restingState{}
	if last.isAtRest {
		if err := m.sessions.Monitoring.Conn.QueryRow(ctx, pulseSQL).Scan(&pulse); err != nil {
			return Observation{}, err
		}
	}
	if last.isAtRest && pulse == last.pulse && time.Since(last.observedAt) < maxRestAge && m.auditor.SkipPoll() {
		m.resting = last
		o := last.observation
		o.Senders, o.Slots = slices.Clone(o.Senders), slices.Clone(o.Slots)
		o.Findings = m.auditor.LastFindings(o.InRecovery)
		o.IsRepeated = true
		return o, nil
	}
	o, err := m.query(ctx)
	if err == nil {
		isAtRest := o.isWaitingForClients() && o.Position == last.observation.Position
		m.resting = restingState{observation: o, observedAt: time.Now(), pulse: pulse, isAtRest: isAtRest}
	}
	return o, err
}

// isWaitingForClients reports whether the server has no work in progress whose end the pulse could miss.
func (o Observation) isWaitingForClients() bool {
	isFollowing := o.Settled && o.hasAllWAL() && (o.Receiver == nil || o.Receiver.HasMessage)
	hasLockQueue := o.Conditions.Has(fsm.LockQueue, fsm.ReplayedLockQueue)
	return isFollowing && o.OldestWaitingCommit == "" && !o.isBlocked && !hasLockQueue
}
