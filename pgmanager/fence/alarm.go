package fence

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// alarm is a timerfd on CLOCK_BOOTTIME. Unlike Go's timers, it keeps counting while the machine is suspended. A nil
// alarm never fires.
type alarm struct {
	fd     int
	file   *os.File // wraps fd for Go's poller
	expiry time.Duration
	fired  chan struct{}
}

func newAlarm() (*alarm, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("could not create the lease timer: %w", err)
	}
	a := &alarm{fd: fd, file: os.NewFile(uintptr(fd), "alarm"), fired: make(chan struct{}, 1)}
	go forwardEvents(a.file, a.fired)
	return a, nil
}

// set arms the alarm for a time on CLOCK_BOOTTIME, and replaces the previous expiry. A time in the past fires at once.
// Setting the same time again has no effect.
func (a *alarm) set(at time.Duration) error {
	if at == a.expiry {
		return nil
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(max(at, 1).Nanoseconds())} // 0 would disarm the timer
	if err := unix.TimerfdSettime(a.fd, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		return fmt.Errorf("could not set the lease timer: %w", err)
	}
	a.expiry = at
	return nil
}

func (a *alarm) expiries() <-chan struct{} {
	if a == nil {
		return nil
	}
	return a.fired
}

func (a *alarm) close() {
	if a != nil {
		_ = a.file.Close()
	}
}

// nextStopTime returns when the sentinel must next send SIGQUIT or SIGKILL to the server. ok is false if the server has
// neither a lease deadline nor a stop timeout.
func (s *sentinel) nextStopTime(now Stamp) (at Stamp, ok bool) {
	if end, armed := s.killDeadline(now); armed {
		at, ok = end, true
		if !s.fenced {
			at = end.Add(-SoftStop)
		}
	}
	if s.killAt != nil && (!ok || s.killAt.Until(now) < at.Until(now)) {
		at, ok = *s.killAt, true
	}
	return at, ok
}

// nextWakeup returns how long to sleep, given the time that is left until an event. NTP can slow down the clock of Go's
// timers, so one long sleep could end late. Sleeping repeatedly for half of the remaining time keeps that error small.
func (s *sentinel) nextWakeup(left time.Duration) time.Duration {
	if s.alarm == nil {
		return min(left, deadlinePoll)
	}
	return min(left, max(left/2, deadlinePoll))
}

// setAlarm sets a timerfd to the time at which the server must next be stopped. Go's timers stand still while the
// machine is suspended. If that time passes during a suspend, the timerfd wakes the event loop as soon as the machine
// resumes.
func (s *sentinel) setAlarm(now Stamp) {
	if s.alarm == nil || s.phase == idle || s.phase == killing {
		return
	}
	at, ok := s.nextStopTime(now)
	if !ok {
		return
	}
	if err := s.alarm.set(at.Boot); err != nil {
		s.log.Error("lease timer failed; checking for lease expiry by polling from now on", "error", err)
		s.alarm.close()
		s.alarm = nil
	}
}
