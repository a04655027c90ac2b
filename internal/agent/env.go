package agent

import (
	"fmt"
	"log/slog"
	"sync/atomic"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/poll"
)

// env holds the dependencies and the state that the parts of an agent share. Every field is safe for concurrent use.
type env struct {
	self     fsm.NodeID
	log      *slog.Logger
	clock    lease.Clock
	describe decide.Describer
	control  *controlPlane
	sentinel *sentinelMonitor
	store    localStore
	lease    leaseTracker
	pledge   *pledgeGuard
	snapshot atomic.Pointer[Snapshot] // written by the loop only

	wakeLoop      poll.Signal
	reportChanged poll.Signal // asks for an early keepalive
}

// localStore reads and writes the node's durable record.
type localStore struct {
	LocalReader
	Recorder
}

// setTimelineEpoch records that a timeline belongs to an epoch.
func (s localStore) setTimelineEpoch(tl fsm.Timeline, e fsm.Epoch) error {
	return s.SetLineage(map[fsm.Timeline]fsm.Epoch{tl: e})
}

// wrap prefixes an error with the step that failed. It returns nil if err is nil.
func wrap(step string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", step, err)
}
