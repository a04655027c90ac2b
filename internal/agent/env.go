package agent

import (
	"fmt"
	"log/slog"
	"sync/atomic"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

// env holds the dependencies and the state that the parts of an agent share. Every field is safe for concurrent use.
type env struct {
	advertised fsm.Node // see Config.Advertised

	self     fsm.NodeID
	log      *slog.Logger
	clock    lease.Clock
	control  *controlPlane
	sentinel *sentinelMonitor
	store    localStore
	lease    leaseTracker
	pledge   *pledgeGuard
	snapshot atomic.Pointer[Snapshot] // written by the main loop only
	// commitsMayHang is set while the primary may be unable to commit. Only the main loop writes it.
	commitsMayHang atomic.Bool
	// isSuspended is set while the primary is suspended, because its read lease has ended.
	isSuspended atomic.Bool
	// isReportAwaited is set while the next observation must be reported at once.
	isReportAwaited atomic.Bool

	// changes is notified after a change of the replicated state, and when this node has given a pledge.
	changes       poll.Broadcast
	wakeLoop      poll.Signal
	reportChanged poll.Signal // asks for an early keepalive
}

// wrapError prefixes an error with the step that failed. It returns nil if err is nil.
func wrapError(step string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", step, err)
}
