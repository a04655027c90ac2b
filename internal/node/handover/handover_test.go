package handover

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
)

func TestStoppingPrimaryRetriesAbortedSwitchover(t *testing.T) {
	abort := func(primary string, outcome fsm.Outcome, reason fsm.Reason) error {
		op := fsm.Operation{Kind: fsm.Switchover, Outcome: outcome, Reason: reason}
		return &ops.AbortedError{Operation: op, Primary: primary}
	}
	locked := abort("a", fsm.Failed, fsm.Quote("a lock is held"))
	for name, tc := range map[string]struct {
		results    []error // of the attempts that must be made
		isTimeOver bool
	}{
		"the cause passes":   {results: []error{locked, locked, nil}},
		"the cause persists": {results: []error{locked, locked, locked, locked, locked}},
		"the time is over":   {results: []error{locked}, isTimeOver: true},
		"no standby remains": {
			results: []error{locked, abort("a", fsm.Failed, fsm.ReasonNoSuccessor.With(errors.New("none")))},
		},
		"an operator cancels":       {results: []error{abort("a", fsm.Cancelled, fsm.Reason{})}},
		"the lease is lost":         {results: []error{abort("", fsm.Failed, fsm.Reason{})}},
		"the Raft majority is lost": {results: []error{locked, consensus.ErrNoLeader}},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if tc.isTimeOver {
				cancel()
			}
			h := Handover{Env: &env.Env{Self: statedir.Identity{Name: "a"}, Log: slog.New(slog.DiscardHandler)}}
			h.Env.Config.Stop.HandoverTimeout = 4*retryDelay + time.Second
			attempts := 0
			err := h.retryWhileAborted(ctx, func(context.Context) error {
				if attempts == len(tc.results) {
					t.Fatalf("%s: too many attempts", name)
				}
				attempts++
				return tc.results[attempts-1]
			})
			require.Equal(t, len(tc.results), attempts, name)
			require.ErrorIs(t, err, tc.results[attempts-1], name)
		})
	}
}

func TestStandbysDoNotExcuseStalledCheckpoint(t *testing.T) {
	stalled, none := pgmanager.CheckpointProgress{IsAwaited: true, Written: 1}, pgmanager.CheckpointProgress{}
	require.Equal(t, selectProgress(stalled, 1, 1), selectProgress(stalled, 2, 2))
	require.NotEqual(t, selectProgress(none, 1, 1), selectProgress(none, 2, 1))
	require.NotEqual(t, selectProgress(none, 1, 1), selectProgress(none, 1, 2))
}

// leavingSessions is a proxy that loses one session in each interval.
type leavingSessions struct {
	Proxy
	began    time.Time
	sessions int
	interval time.Duration
}

func (p leavingSessions) CountSessions() int { return p.sessions - int(time.Since(p.began)/p.interval) }

func TestDrainLastsWhileSessionsLeaveQuickly(t *testing.T) {
	const limit = 7 * time.Second
	for name, c := range map[string]struct {
		sessions  int
		interval  time.Duration
		isDrained bool
	}{
		"many handoffs":           {sessions: 1000, interval: 20 * time.Millisecond, isDrained: true},
		"a long transaction":      {sessions: 1, interval: 2 * limit},
		"sessions end one by one": {sessions: drainStep, interval: time.Second},
		"handoffs without an end": {sessions: 10_000, interval: 30 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := Handover{Proxy: leavingSessions{began: time.Now(), sessions: c.sessions, interval: c.interval}}
			err := h.awaitDrain(t.Context(), limit, func(ctx context.Context) {
				poll.Sleep(ctx, time.Duration(c.sessions)*c.interval)
			})
			require.Equal(t, c.isDrained, err == nil, name)
		})
	}
}
