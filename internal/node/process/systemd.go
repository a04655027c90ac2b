package process

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// Notifier reports the node's state to systemd. It does nothing if systemd is not the parent.
type Notifier struct {
	log      *slog.Logger
	interval time.Duration              // between two watchdog notifications; 0 if systemd's watchdog is off
	lastSent *atomic.Pointer[time.Time] // the last watchdog notification; it has the monotonic clock, like systemd
}

// NewNotifier returns a Notifier that uses the watchdog interval of the systemd unit.
func NewNotifier(log *slog.Logger) Notifier {
	within, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		log.Warn("could not read the interval of systemd's watchdog, so Matriarch will not notify it", "error", err)
	}
	return Notifier{log, within / 4, &atomic.Pointer[time.Time]{}}
}

// Ready reports that the node has started.
func (n Notifier) Ready() { n.notify(daemon.SdNotifyReady) }

// Status sets the line that systemctl status shows.
func (n Notifier) Status(text string) { n.notify("STATUS=" + text) }

// Stopping reports that the node stops, which starts the unit's TimeoutStopSec.
func (n Notifier) Stopping(what string) { n.notify(daemon.SdNotifyStopping + "\nSTATUS=" + what) }

// ExtendTimeout reports that a stop makes progress. systemd then waits for at least three more minutes, which is the
// unit's TimeoutStopSec.
func (n Notifier) ExtendTimeout(what string) {
	n.notify("EXTEND_TIMEOUT_USEC=180000000\nSTATUS=" + what)
}

// ResetWatchdog resets systemd's watchdog timer. The agent calls it in every iteration of its main loop. If that loop
// hangs, systemd restarts the agent, while PostgreSQL and its sentinel keep running.
func (n Notifier) ResetWatchdog() {
	if n.interval == 0 {
		return
	}
	last := n.lastSent.Load()
	if last != nil && time.Since(*last) < n.interval || !n.lastSent.CompareAndSwap(last, new(time.Now())) {
		return
	}
	n.notify(daemon.SdNotifyWatchdog)
}

func (n Notifier) notify(what string) {
	if _, err := daemon.SdNotify(false, what); err != nil {
		n.log.Debug("could not notify systemd", "state", what, "error", err)
	}
}
