package process

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// Notifier tells systemd how the node is. Without systemd it does nothing.
type Notifier struct {
	log    *slog.Logger
	every  time.Duration // between two signs of life; 0: systemd does not wait for them
	patted *atomic.Int64 // when the last one was sent, in nanoseconds
}

func NewNotifier(log *slog.Logger) Notifier {
	within, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		log.Warn("could not notify systemd's watchdog", "error", err)
	}
	return Notifier{log, within / 4, &atomic.Int64{}}
}

func (s Notifier) Ready() { s.tell(daemon.SdNotifyReady) }

func (s Notifier) Status(text string) { s.tell("STATUS=" + text) }

// Stopping begins the time that the unit's TimeoutStopSec allows.
func (s Notifier) Stopping(what string) { s.tell(daemon.SdNotifyStopping + "\nSTATUS=" + what) }

// Alive is a sign of life of the agent's loop. A loop that hangs gives none, and systemd starts the agent anew; PostgreSQL and its sentinel
// are not touched.
func (s Notifier) Alive() {
	if s.every == 0 {
		return
	}
	now := time.Now().UnixNano()
	if last := s.patted.Load(); now-last < int64(s.every) || !s.patted.CompareAndSwap(last, now) {
		return
	}
	s.tell(daemon.SdNotifyWatchdog)
}

func (s Notifier) tell(what string) {
	if _, err := daemon.SdNotify(false, what); err != nil {
		s.log.Debug("could not notify systemd", "what", what, "error", err)
	}
}
