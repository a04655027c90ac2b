package agent

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

const (
	pingInterval = time.Second
	// calmPingInterval applies while a server runs and nothing changes. On a primary, each deadline is a ping too.
	calmPingInterval = 5 * time.Second
	pingTimeout      = 2 * time.Second
	// lateAnswer is how long the sentinel may take to accept a deadline before it is pinged.
	lateAnswer = 100 * time.Millisecond
)

// sentinelMonitor caches the sentinel's last answer, and measures for how long the sentinel has been silent.
type sentinelMonitor struct {
	Sentinel
	pingDue poll.Signal

	mu          sync.Mutex
	last        decide.Sentinel
	silentSince time.Time // when the oldest unanswered ping was sent; zero if every ping was answered
}

// run pings the sentinel periodically, and at once after each event from the sentinel. It wakes the agent's main loop
// when the status has changed, and after each ping of a sentinel that had stopped answering.
func (m *sentinelMonitor) run(ctx context.Context, wakeLoop poll.Signal) {
	for ctx.Err() == nil {
		before := m.status()
		err := m.refresh(ctx) // The main loop sees a failure as silence.
		after := m.status()
		after.SinceAnswer = before.SinceAnswer
		interval := pingInterval
		if !reflect.DeepEqual(after, before) || before.SinceAnswer >= decide.SentinelSilence {
			wakeLoop.Notify()
		} else if err == nil && after.Postmaster != 0 && !after.ChildrenRemain && !after.InMaintenance {
			interval = calmPingInterval
		}
		select {
		case <-ctx.Done():
		case <-time.After(poll.UntilMultiple(interval)):
		case <-m.pingDue:
		case <-m.Events():
		}
	}
}

// SetDeadline passes a deadline to the sentinel, and causes a ping unless the sentinel accepts it promptly.
func (m *sentinelMonitor) SetDeadline(ctx context.Context, e fsm.Epoch, until lease.Stamp) error {
	defer time.AfterFunc(lateAnswer, m.pingDue.Notify).Stop()
	err := m.Sentinel.SetDeadline(ctx, e, until)
	if err != nil {
		m.pingDue.Notify()
	}
	return err
}

// refresh pings the sentinel and caches the answer.
func (m *sentinelMonitor) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	m.mu.Lock()
	if m.silentSince.IsZero() {
		m.silentSince = time.Now()
	}
	m.mu.Unlock()

	status, err := m.Ping(ctx)

	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		status.Connected = true
		m.last, m.silentSince = status, time.Time{}
	} else if errors.Is(err, ErrSentinelGone) {
		m.last.Connected = false
	}
	return err
}

// finishCommand handles err, the result of a command to the sentinel. An error is returned with step as its prefix.
// After a success, finishCommand pings the sentinel, so that the next decision sees the command's effect.
func (m *sentinelMonitor) finishCommand(ctx context.Context, step string, err error) error {
	if err == nil {
		_ = m.refresh(ctx) // If this ping fails, run catches up.
	}
	return wrapError(step, err)
}

// status returns the last answer, and for how long the sentinel has been silent.
func (m *sentinelMonitor) status() decide.Sentinel {
	m.mu.Lock()
	defer m.mu.Unlock()
	status := m.last
	if !m.silentSince.IsZero() {
		status.SinceAnswer = time.Since(m.silentSince)
	}
	return status
}
