package fence

import (
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// WatchdogMode says whether a primary runs under the kernel's watchdog.
type WatchdogMode string

// The modes.
const (
	WatchdogOff       WatchdogMode = "off"
	WatchdogAutomatic WatchdogMode = "automatic" // used when it can be had
	WatchdogRequired  WatchdogMode = "required"  // no promotion without it
)

// WatchdogState tells what the watchdog does.
type WatchdogState string

// The states.
const (
	WatchdogIdle   WatchdogState = "idle"   // the device is there; it is opened with the next promotion
	WatchdogArmed  WatchdogState = "armed"  // the machine is reset unless the sentinel pats it
	WatchdogFailed WatchdogState = "failed" // see Problem
)

// WatchdogRequest sets the watchdog. It counts from the next promotion on.
type WatchdogRequest struct {
	Mode   WatchdogMode `json:"mode"`
	Device string       `json:"device"` // absolute path
}

// WatchdogStatus is the state of the sentinel's watchdog. A sentinel reports none if the watchdog is off or has not
// been configured yet.
type WatchdogStatus struct {
	WatchdogRequest
	State       WatchdogState `json:"state"`
	TimeoutMS   int64         `json:"timeout_ms,omitempty"` // the device's, while it is open
	Problem     string        `json:"problem,omitempty"`
	Unstoppable bool          `json:"stuck,omitempty"` // The driver cannot be stopped (nowayout).
}

const (
	// watchdogTimeout is asked of the device, which may know longer ones only.
	watchdogTimeout = 2 * time.Second
	pingInterval    = 400 * time.Millisecond
	// In the last moments in which it may be patted it is patted more often: an orderly fence has the whole of its
	// timeout then.
	finalPingWindow     = 100 * time.Millisecond
	finalPingInterval   = 20 * time.Millisecond
	failureReportPeriod = 30 * time.Second // a watchdog that was not to be had counts as failed for so long
	// killLead is how long before the end everything is killed while the watchdog is armed: after an orderly fence
	// nothing is left when the machine would be reset.
	killLead = 300 * time.Millisecond
)

// device is an open watchdog.
type device interface {
	ping() error
	// setTimeout asks for d and answers what the device really takes.
	setTimeout(d time.Duration) (time.Duration, error)
	// disarm stops it for good and closes it. After an error it counts on and stays open.
	disarm() error
	// abandon closes it without stopping it.
	abandon()
}

// openDevice opens a watchdog, which begins to count with that. Tests put another one in its place.
type openDevice func(path string) (device, error)

// mayPing is the rule: a machine whose watchdog is patted now is reset by now + timeout, which must not be later than
// end.
func mayPing(now, end Stamp, timeout time.Duration) bool { return end.Until(now) >= timeout }

// timeUntilPing returns the time until the next pat of a watchdog patted at last; ok is false when none may come before end any
// more.
func timeUntilPing(now, last, end Stamp, timeout time.Duration) (d time.Duration, ok bool) {
	if !mayPing(now, end, timeout) {
		return 0, false
	}
	left := end.Until(now) - timeout
	if left <= finalPingWindow {
		return max(0, last.Add(finalPingInterval).Until(now)), true
	}
	return max(0, min(last.Add(pingInterval).Until(now), left-finalPingWindow)), true
}

// watchdog is the sentinel's hold on the device.
type watchdog struct {
	WatchdogRequest
	log         *slog.Logger
	open        openDevice
	dev         device // nil: closed
	timeout     time.Duration
	lastPing    Stamp // pat
	problem     string
	failedAt    Stamp // when it was not to be had
	unstoppable bool  // it cannot be stopped: patted for ever
}

// arm opens the device for a server that must end at end. Armed already is no error.
func (w *watchdog) arm(now, end Stamp) error {
	if w.Mode == "" || w.Mode == WatchdogOff || (w.dev != nil && !w.unstoppable) {
		return nil
	}
	err := w.tryArm(now, end)
	w.problem = ""
	if err == nil {
		w.log.Info("watchdog armed", "device", w.Device, "timeout", w.timeout.String())
		return nil
	}
	w.problem, w.failedAt = err.Error(), now
	w.log.Error("watchdog not armed", "device", w.Device, "error", err)
	if w.Mode == WatchdogRequired {
		return refuse(ErrWatchdog, "watchdog is required: %v", err)
	}
	return nil
}

func (w *watchdog) tryArm(now, end Stamp) error {
	if w.dev == nil {
		dev, err := w.open(w.Device)
		if err != nil {
			return fmt.Errorf("open watchdog: %w: load a driver (modprobe softdog), give this user the right to it, and see that no other program uses it (systemd: RuntimeWatchdogSec=0)",
				err)
		}
		w.dev = dev
	}
	took, err := w.dev.setTimeout(watchdogTimeout)
	switch {
	case err != nil:
		err = fmt.Errorf("set the watchdog's timeout: %w", err)
	case took < time.Second:
		err = fmt.Errorf("set the watchdog's timeout: it answers %v, at least 1s is needed", took)
	case !mayPing(now, end, took):
		err = fmt.Errorf("the watchdog's shortest timeout is %v, which is too long for a lease that ends in %v: raise the setting ttl",
			took, end.Until(now).Round(time.Millisecond))
	default:
		w.timeout, w.unstoppable = took, false
		err = w.dev.ping()
		w.lastPing = now
	}
	if err != nil {
		w.disarm(now)
	}
	return err
}

// armed reports whether a missed pat resets the machine because of the server.
func (w *watchdog) armed() bool { return w.dev != nil && !w.unstoppable }

// pingIfDue pats when that is due and allowed. end is when the server must be gone.
func (w *watchdog) pingIfDue(now, end Stamp) {
	if w.dev == nil {
		return
	}
	if !w.unstoppable {
		if d, ok := timeUntilPing(now, w.lastPing, end, w.timeout); !ok || d > 0 {
			return
		}
	} else if w.lastPing.Add(pingInterval).Until(now) > 0 {
		return
	}
	if err := w.dev.ping(); err != nil {
		if w.problem == "" {
			w.log.Error("could not ping the watchdog", "device", w.Device, "error", err)
		}
		w.problem = fmt.Sprintf("pat the watchdog: %v", err)
		return
	}
	w.problem, w.lastPing = "", now
}

// nextPing returns the time until tend has something to do.
func (w *watchdog) nextPing(now, end Stamp) (time.Duration, bool) {
	switch {
	case w.dev == nil:
		return 0, false
	case w.unstoppable:
		return w.lastPing.Add(pingInterval).Until(now), true
	}
	return timeUntilPing(now, w.lastPing, end, w.timeout)
}

// disarm stops the device once nothing of the server is left. One that its driver does not let stop is patted on, since
// the machine is well.
func (w *watchdog) disarm(now Stamp) {
	if w.dev == nil || w.unstoppable {
		return
	}
	if err := w.dev.disarm(); err != nil {
		w.unstoppable = true
		w.problem = ""
		w.log.Error("could not stop the watchdog: the sentinel keeps pinging it", "device", w.Device, "error", err)
		w.lastPing = now.Add(-pingInterval)
		return
	}
	w.dev = nil
	w.log.Info("watchdog stopped", "device", w.Device)
}

// close is the sentinel's end.
func (w *watchdog) close() {
	if w.dev == nil {
		return
	}
	if w.unstoppable || w.dev.disarm() != nil {
		w.log.Error("the machine will be reset: its watchdog cannot be stopped", "device", w.Device, "timeout",
			w.timeout.String())
		w.dev.abandon()
	}
	w.dev = nil
}

// status looks at a device that is not open only: opening it would arm it.
func (w *watchdog) status(now Stamp) *WatchdogStatus {
	if w.Mode == "" || w.Mode == WatchdogOff {
		return nil
	}
	st := WatchdogStatus{WatchdogRequest: w.WatchdogRequest, State: WatchdogIdle, Problem: w.problem, Unstoppable: w.unstoppable}
	switch {
	case w.dev != nil:
		st.State, st.TimeoutMS = WatchdogArmed, w.timeout.Milliseconds()
	case st.Problem != "" && w.failedAt.Add(failureReportPeriod).Until(now) > 0:
		st.State = WatchdogFailed
	default:
		st.Problem = ""
		if err := unix.Access(w.Device, unix.W_OK); err != nil {
			st.State, st.Problem = WatchdogFailed, fmt.Sprintf("open watchdog %s: %v", w.Device, err)
		}
	}
	return &st
}

// kernelWatchdog is a device of the kernel's watchdog interface.
type kernelWatchdog struct{ f *os.File }

func openKernelWatchdog(path string) (device, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	return kernelWatchdog{f}, nil
}

func (k kernelWatchdog) ping() error {
	_, err := k.f.Write([]byte{0})
	return err
}

func (k kernelWatchdog) setTimeout(d time.Duration) (time.Duration, error) {
	fd := int(k.f.Fd())
	if err := unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(d/time.Second)); err != nil {
		return 0, fmt.Errorf("WDIOC_SETTIMEOUT: %w", err)
	}
	took, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT)
	if err != nil {
		return 0, fmt.Errorf("WDIOC_GETTIMEOUT: %w", err)
	}
	return time.Duration(int32(took)) * time.Second, nil
}

// disarm asks the driver first: one loaded with nowayout says that it is busy, while after a close without its consent
// the machine is reset.
func (k kernelWatchdog) disarm() error {
	err := unix.IoctlSetPointerInt(int(k.f.Fd()), unix.WDIOC_SETOPTIONS, unix.WDIOS_DISABLECARD)
	if err == unix.EBUSY {
		return fmt.Errorf("stop the watchdog: %w", err)
	}
	if _, err := k.f.Write([]byte("V")); err != nil {
		return fmt.Errorf("stop the watchdog: %w", err)
	}
	return k.f.Close()
}

func (k kernelWatchdog) abandon() { _ = k.f.Close() }
