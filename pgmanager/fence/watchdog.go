package fence

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// WatchdogMode says whether a primary runs under the kernel's watchdog.
type WatchdogMode string

// These are the values of WatchdogMode.
const (
	WatchdogOff       WatchdogMode = "off"
	WatchdogAutomatic WatchdogMode = "automatic" // used if the device is available
	WatchdogRequired  WatchdogMode = "required"  // no promotion without it
)

// WatchdogState is the state of the kernel watchdog device.
type WatchdogState string

// These are the values of WatchdogState.
const (
	WatchdogIdle   WatchdogState = "idle"   // the device is available, and is armed at the next promotion
	WatchdogArmed  WatchdogState = "armed"  // the machine is reset unless the sentinel keeps pinging
	WatchdogFailed WatchdogState = "failed" // see Problem
)

// WatchdogRequest configures the kernel watchdog. It takes effect at the next promotion.
type WatchdogRequest struct {
	Mode   WatchdogMode `json:"mode"`
	Device string       `json:"device"` // absolute path
}

// WatchdogStatus is the state of the sentinel's watchdog. A sentinel reports none if the watchdog is off or has not
// been configured yet.
type WatchdogStatus struct {
	WatchdogRequest
	State       WatchdogState `json:"state"`
	TimeoutMS   int64         `json:"timeout_ms,omitempty"` // the device's, once it is known
	Problem     string        `json:"problem,omitempty"`
	Unstoppable bool          `json:"stuck,omitempty"` // The driver cannot be stopped (nowayout).
}

const (
	// watchdogTimeout is the shortest timeout that the sentinel requests. The device may support only longer ones.
	watchdogTimeout        = 2 * time.Second
	longestWatchdogTimeout = time.Minute
	pingInterval           = 400 * time.Millisecond
	// Pings must stop one timeout before the lease deadline. During the last finalPingWindow before that point they are
	// more frequent, so that fencing has almost the whole timeout to finish before the reset.
	finalPingWindow     = 100 * time.Millisecond
	finalPingInterval   = 20 * time.Millisecond
	failureReportPeriod = 30 * time.Second // how long Status reports a failure to arm the watchdog
	// killLead is how long before the lease deadline the server is killed while the watchdog is armed. The sentinel
	// then has time to disarm the watchdog before it resets the machine.
	killLead = 300 * time.Millisecond
)

// device is an open watchdog device, which resets the machine unless it is pinged within its timeout.
type device interface {
	ping() error
	// setTimeout requests the timeout d, and returns the timeout that the device has chosen.
	setTimeout(d time.Duration) (time.Duration, error)
	// disarm stops the watchdog and closes the device. After an error the watchdog is still armed and open.
	disarm() error
	// abandon closes the device and leaves the watchdog armed.
	abandon()
}

// openDevice opens a watchdog device, which also arms it. Tests substitute a fake.
type openDevice func(path string) (device, error)

// mayPing reports whether the watchdog may be pinged now. A ping postpones the reset to now + timeout, which must not
// be later than the lease deadline.
func mayPing(now, deadline Stamp, timeout time.Duration) bool { return deadline.Until(now) >= timeout }

// timeUntilPing returns the time until the next ping of the watchdog is due. ok is false if no further ping is allowed,
// because a ping would postpone the reset beyond the lease deadline.
func timeUntilPing(now, lastPing, deadline Stamp, timeout time.Duration) (d time.Duration, ok bool) {
	if !mayPing(now, deadline, timeout) {
		return 0, false
	}
	left := deadline.Until(now) - timeout
	if left <= finalPingWindow {
		return max(0, lastPing.Add(finalPingInterval).Until(now)), true
	}
	return max(0, min(lastPing.Add(pingInterval).Until(now), left-finalPingWindow)), true
}

// watchdog manages the kernel watchdog, which resets the machine if the sentinel fails to fence a primary in time.
type watchdog struct {
	WatchdogRequest
	log         *slog.Logger
	open        openDevice
	dev         device // nil: closed
	timeout     time.Duration
	lastPing    Stamp
	problem     string
	failedAt    Stamp // when arming or a test last failed
	isTested    bool  // The device has accepted a timeout, or cannot be tested.
	unstoppable bool  // the driver cannot be stopped, so pings continue indefinitely
}

// arm arms the watchdog for a server that must have exited by the deadline. It does nothing if the watchdog is off or
// already armed. A failure is returned only if the watchdog is required.
func (w *watchdog) arm(now, deadline Stamp) error {
	if w.Mode == "" || w.Mode == WatchdogOff || (w.dev != nil && !w.unstoppable) {
		return nil
	}
	err := w.tryArm(now, deadline)
	w.problem = ""
	if err == nil {
		w.log.Info("watchdog armed", "device", w.Device, "timeout", w.timeout.String())
		return nil
	}
	w.problem, w.failedAt = err.Error(), now
	w.log.Error("could not arm the watchdog", "device", w.Device, "error", err)
	if w.Mode == WatchdogRequired {
		return refuse(ErrWatchdog, "sentinel.watchdog is set to required, but the watchdog is unusable: %v", err)
	}
	return nil
}

func (w *watchdog) tryArm(now, deadline Stamp) error {
	err := w.openWithTimeout()
	switch {
	case err != nil:
	case !mayPing(now, deadline, w.timeout):
		err = fmt.Errorf("the watchdog's shortest timeout is %v, which is too long for a lease that expires in %v: "+
			"raise the ttl setting", w.timeout, deadline.Until(now).Round(time.Millisecond))
	default:
		w.unstoppable = false
		err = w.dev.ping()
		w.lastPing = now
	}
	if err != nil {
		w.disarm(now)
	}
	return err
}

// openWithTimeout opens the device, and gives it the shortest timeout that it accepts.
func (w *watchdog) openWithTimeout() error {
	if w.dev == nil {
		dev, err := w.open(w.Device)
		if err != nil {
			return fmt.Errorf("could not open the watchdog device: %w; load a driver (modprobe softdog), "+
				"give this user write access to the device, and make sure that no other program uses it (systemd: "+
				"RuntimeWatchdogSec=0)", err)
		}
		w.dev = dev
	}
	took, err := w.dev.setTimeout(watchdogTimeout)
	for d := watchdogTimeout; errors.Is(err, unix.EINVAL) && d < longestWatchdogTimeout; d += time.Second {
		took, err = w.dev.setTimeout(d + time.Second) // Linux refuses a timeout below the driver's minimum.
	}
	switch {
	case err != nil:
		return fmt.Errorf("could not set the watchdog's timeout: %w", err)
	case took < time.Second:
		return fmt.Errorf("could not set the watchdog's timeout: the device reports %v, but at least 1s is required",
			took)
	}
	w.timeout = took
	return nil
}

// testIfDue opens an unused device for a moment, so that its faults are known before a promotion. It repeats a failed
// test. It leaves a device alone that it might be unable to stop again.
func (w *watchdog) testIfDue(now Stamp) {
	hasJustFailed := w.problem != "" && w.failedAt.Add(failureReportPeriod).Until(now) > 0
	if w.Mode == "" || w.Mode == WatchdogOff || w.dev != nil || w.isTested || hasJustFailed {
		return
	}
	w.problem, w.isTested = "", true
	var st unix.Stat_t
	if unix.Stat(w.Device, &st) == nil && mayBeUnstoppable(os.DirFS("/sys/class/watchdog"), st.Rdev) {
		w.log.Warn("cannot test the watchdog before a promotion: its driver has nowayout, or the kernel does not say",
			"device", w.Device)
		return
	}
	if err := w.openWithTimeout(); err != nil {
		w.problem, w.failedAt, w.isTested = err.Error(), now, false
	}
	w.disarm(now)
}

// mayBeUnstoppable reports whether the watchdog with a device number may have nowayout, according to the kernel's
// directory of watchdogs.
func mayBeUnstoppable(class fs.FS, number uint64) bool {
	const firstWatchdogAlias = "10:130" // the number of /dev/watchdog
	wanted := fmt.Sprintf("%d:%d", unix.Major(number), unix.Minor(number))
	entries, _ := fs.ReadDir(class, ".") // A kernel without watchdogs has no such directory.
	return slices.ContainsFunc(entries, func(entry fs.DirEntry) bool {
		dev, _ := fs.ReadFile(class, entry.Name()+"/dev")
		nowayout, _ := fs.ReadFile(class, entry.Name()+"/nowayout") // Not every kernel has this file.
		isWanted := string(dev) == wanted+"\n" || wanted == firstWatchdogAlias && entry.Name() == "watchdog0"
		return isWanted && string(nowayout) != "0\n"
	})
}

// armed reports whether the watchdog currently enforces a server's lease deadline.
func (w *watchdog) armed() bool { return w.dev != nil && !w.unstoppable }

// pingIfDue pings the watchdog if a ping is due and would not postpone the reset beyond the lease deadline.
func (w *watchdog) pingIfDue(now, deadline Stamp) {
	if w.dev == nil {
		return
	}
	if !w.unstoppable {
		if d, ok := timeUntilPing(now, w.lastPing, deadline, w.timeout); !ok || d > 0 {
			return
		}
	} else if w.lastPing.Add(pingInterval).Until(now) > 0 {
		return
	}
	if err := w.dev.ping(); err != nil {
		if w.problem == "" {
			w.log.Error("could not ping the watchdog: it may reset this machine", "device", w.Device, "error", err)
		}
		w.problem = fmt.Sprintf("could not ping the watchdog: %v", err)
		return
	}
	w.problem, w.lastPing = "", now
}

// nextPing returns the time until the next ping is due, and false if no ping will be due.
func (w *watchdog) nextPing(now, deadline Stamp) (time.Duration, bool) {
	switch {
	case w.dev == nil:
		return 0, false
	case w.unstoppable:
		return w.lastPing.Add(pingInterval).Until(now), true
	}
	return timeUntilPing(now, w.lastPing, deadline, w.timeout)
}

// disarm stops the watchdog when no server needs fencing. If the driver cannot be stopped (nowayout), the sentinel
// keeps pinging it, because there is no reason to reset the machine.
func (w *watchdog) disarm(now Stamp) {
	if w.dev == nil || w.unstoppable {
		return
	}
	if err := w.dev.disarm(); err != nil {
		w.unstoppable = true
		w.problem = ""
		w.log.Error("could not stop the watchdog: Matriarch keeps pinging it, so that the machine is not reset",
			"device", w.Device, "error", err)
		w.lastPing = now.Add(-pingInterval)
		return
	}
	w.dev = nil
	w.log.Info("watchdog stopped", "device", w.Device)
}

// close stops the watchdog when the sentinel exits. If the driver cannot be stopped, the machine will be reset.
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

// status returns the watchdog's state, or nil if the watchdog is off. It checks a closed device with access(2) only.
func (w *watchdog) status(now Stamp) *WatchdogStatus {
	if w.Mode == "" || w.Mode == WatchdogOff {
		return nil
	}
	st := WatchdogStatus{
		WatchdogRequest: w.WatchdogRequest, State: WatchdogIdle, Problem: w.problem, Unstoppable: w.unstoppable,
		TimeoutMS: w.timeout.Milliseconds(),
	}
	switch {
	case w.dev != nil:
		st.State = WatchdogArmed
	case st.Problem != "" && w.failedAt.Add(failureReportPeriod).Until(now) > 0:
		st.State = WatchdogFailed
	default:
		st.Problem = ""
		if err := unix.Access(w.Device, unix.W_OK); err != nil {
			st.State, st.Problem = WatchdogFailed, fmt.Sprintf("could not open watchdog device %s: %v", w.Device, err)
		}
	}
	return &st
}

// kernelWatchdog implements device for a Linux watchdog such as /dev/watchdog.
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
	err := unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(d/time.Second))
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // Some devices have a fixed timeout.
		return 0, fmt.Errorf("WDIOC_SETTIMEOUT: %w", err)
	}
	took, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT)
	if err != nil {
		return 0, fmt.Errorf("WDIOC_GETTIMEOUT: %w", err)
	}
	return time.Duration(int32(took)) * time.Second, nil
}

// disarm stops the watchdog and closes the device. A driver that was built with nowayout cannot be stopped, and answers
// the WDIOS_DISABLECARD ioctl with EBUSY. The device then stays open so that the sentinel can keep pinging it.
// Otherwise the machine would be reset.
func (k kernelWatchdog) disarm() error {
	err := unix.IoctlSetPointerInt(int(k.f.Fd()), unix.WDIOC_SETOPTIONS, unix.WDIOS_DISABLECARD)
	if err == unix.EBUSY {
		return fmt.Errorf("could not stop the watchdog: %w", err)
	}
	if _, err := k.f.Write([]byte("V")); err != nil {
		return fmt.Errorf("could not stop the watchdog: %w", err)
	}
	return k.f.Close()
}

func (k kernelWatchdog) abandon() { _ = k.f.Close() }
