package fence

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"
)

// fileDevice is a watchdog device that logs its calls to a plain file: "." for a ping, "T" for setTimeout and "V" for
// disarm.
type fileDevice struct{ f *os.File }

func openFileDevice(path string) (device, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return nil, err
	}
	return fileDevice{f}, nil
}

func (d fileDevice) write(s string) error {
	_, err := d.f.WriteString(s)
	return err
}
func (d fileDevice) ping() error                                       { return d.write(".") }
func (d fileDevice) setTimeout(t time.Duration) (time.Duration, error) { return t, d.write("T") }
func (d fileDevice) disarm() error {
	return errors.Join(d.write("V"), d.f.Close())
}

func (d fileDevice) abandon() { _ = d.f.Close() }

// fakeDevice is a watchdog device that records the times of its pings.
type fakeDevice struct {
	timeout          time.Duration // the result of setTimeout
	minimum          time.Duration // The device refuses shorter timeouts.
	nowayout, broken bool
	pings            []Stamp
	open             bool
	now              *Stamp
}

func (f *fakeDevice) ping() error {
	if f.broken {
		return unix.EIO
	}
	f.pings = append(f.pings, *f.now)
	return nil
}

func (f *fakeDevice) setTimeout(d time.Duration) (time.Duration, error) {
	if d < f.minimum {
		return 0, unix.EINVAL
	}
	return max(f.timeout, f.minimum), nil
}

func (f *fakeDevice) disarm() error {
	if f.nowayout {
		return unix.EBUSY
	}
	f.open = false
	return nil
}
func (f *fakeDevice) abandon() { f.open = false }

func newTestWatchdog(mode WatchdogMode, f *fakeDevice) *watchdog {
	return &watchdog{
		Mode: mode, Device: "/nowhere/watchdog", log: slog.New(slog.DiscardHandler),
		open: func(string) (device, error) {
			if f == nil {
				return nil, unix.ENOENT
			}
			f.open = true
			return f, nil
		},
	}
}

func TestArm(t *testing.T) {
	for _, c := range []struct {
		name    string
		mode    WatchdogMode
		dev     *fakeDevice
		end     float64
		armed   bool
		refused bool
	}{
		{"off", WatchdogOff, &fakeDevice{timeout: 2 * time.Second}, 5, false, false},
		{"not configured", "", &fakeDevice{timeout: 2 * time.Second}, 5, false, false},
		{"automatic", WatchdogAutomatic, &fakeDevice{timeout: 2 * time.Second}, 5, true, false},
		{"required", WatchdogRequired, &fakeDevice{timeout: 2 * time.Second}, 5, true, false},
		{"automatic, no device", WatchdogAutomatic, nil, 5, false, false},
		{"required, no device", WatchdogRequired, nil, 5, false, true},
		{
			"required, timeout longer than the lease",
			WatchdogRequired, &fakeDevice{timeout: 10 * time.Second}, 5, false, true,
		},
		{
			"automatic, timeout longer than the lease",
			WatchdogAutomatic, &fakeDevice{timeout: 10 * time.Second}, 5, false, false,
		},
		{"longer timeout, longer lease", WatchdogRequired, &fakeDevice{timeout: 10 * time.Second}, 15, true, false},
		{"a minimum timeout", WatchdogRequired, &fakeDevice{minimum: 5 * time.Second}, 15, true, false},
		{"required, no timeout", WatchdogRequired, &fakeDevice{}, 5, false, true},
		{"required, broken", WatchdogRequired, &fakeDevice{timeout: 2 * time.Second, broken: true}, 5, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			now := at(0)
			if c.dev != nil {
				c.dev.now = &now
			}
			w := newTestWatchdog(c.mode, c.dev)
			err := w.arm(now, at(c.end))
			if c.refused {
				wantCode(t, err, ErrWatchdog)
			} else {
				must(t, err)
			}
			if w.armed() != c.armed || (c.dev != nil && c.dev.open != c.armed) {
				t.Errorf("armed %v, want %v, device %+v", w.armed(), c.armed, c.dev)
			}
			if st := w.status(now); st != nil && (st.State == WatchdogArmed) != c.armed {
				t.Errorf("status %+v", st)
			}
			if c.armed && len(c.dev.pings) != 1 {
				t.Errorf("the watchdog was pinged %d times when it was armed", len(c.dev.pings))
			}
		})
	}
}

func TestUnusableWatchdogIsReportedBeforePromotion(t *testing.T) {
	dev := &fakeDevice{minimum: time.Hour}
	w := newTestWatchdog(WatchdogRequired, dev)
	w.Device = os.DevNull
	w.testIfDue(at(0))
	require.Contains(t, w.status(at(0)).Problem, "could not set the watchdog's timeout")
	require.False(t, dev.open)

	dev.minimum = 3 * time.Second
	w.testIfDue(at(60))
	require.Equal(t, WatchdogIdle, w.status(at(60)).State)
	require.EqualValues(t, 3000, w.status(at(60)).TimeoutMS)
	require.False(t, dev.open)
}

// TestWatchdogResetsByDeadline checks that the watchdog never resets the machine later than the lease deadline, and
// never while the lease is being renewed. Without renewals, the sentinel's own kill must come before the reset.
func TestWatchdogResetsByDeadline(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		timeout := time.Duration(rapid.IntRange(1, 3).Draw(t, "timeout")) * time.Second
		now := at(0)
		f := &fakeDevice{timeout: timeout, now: &now}
		w := newTestWatchdog(WatchdogRequired, f)
		end := now.Add(timeout + time.Duration(rapid.IntRange(500, 5000).Draw(t, "lease_ms"))*time.Millisecond)
		require.NoError(t, w.arm(now, end))
		renewals := rapid.IntRange(0, 20).Draw(t, "renewals")
		for step := 0; ; step++ {
			d, ok := w.nextPing(now, end)
			if !ok {
				break
			}
			late := time.Duration(rapid.IntRange(0, 30).Draw(t, "late_ms")) * time.Millisecond
			now = now.Add(max(d, time.Millisecond) + late)
			if reset := f.pings[len(f.pings)-1].Add(timeout); reset.Until(now) <= 0 {
				t.Fatalf("reset at %v while the lease held until %v", reset, end)
			}
			if step < renewals {
				end = now.Add(timeout + time.Duration(rapid.IntRange(500, 5000).Draw(t, "renewed_ms"))*time.Millisecond)
			}
			w.pingIfDue(now, end)
			if reset := f.pings[len(f.pings)-1].Add(timeout); end.Until(reset) < 0 {
				t.Fatalf("a ping at %v moved the reset to %v, after the deadline %v", now, reset, end)
			}
		}
		if reset := f.pings[len(f.pings)-1].Add(timeout); end.Add(-killLead).Until(reset) > 0 {
			t.Fatalf("reset at %v, before everything is killed at %v", reset, end.Add(-killLead))
		}
	})
}

// TestUnstoppableWatchdogIsStillPinged checks that a watchdog that cannot be stopped (nowayout) is pinged indefinitely,
// and that the next primary uses it again.
func TestUnstoppableWatchdogIsStillPinged(t *testing.T) {
	now := at(0)
	f := &fakeDevice{timeout: 2 * time.Second, nowayout: true, now: &now}
	w := newTestWatchdog(WatchdogRequired, f)
	must(t, w.arm(now, at(5)))
	w.disarm(now)
	if w.armed() || !w.status(now).Unstoppable {
		t.Errorf("armed %v, %+v", w.armed(), w.status(now))
	}
	for range 20 {
		d, ok := w.nextPing(now, Stamp{})
		if !ok {
			t.Fatal("the watchdog is no longer pinged")
		}
		now = now.Add(max(d, time.Millisecond))
		if f.pings[len(f.pings)-1].Add(f.timeout).Until(now) <= 0 {
			t.Fatal("the machine was reset although the server had stopped in time")
		}
		w.pingIfDue(now, Stamp{})
	}
	must(t, w.arm(now, now.Add(5*time.Second)))
	if !w.armed() {
		t.Error("not armed again")
	}
}

func TestRetireEpoch(t *testing.T) {
	g := guard{instance: "me"}
	must(t, g.acceptDeadline(lease(e1, 10), at(0)))
	must(t, g.retireEpoch(e1))
	_, err := g.bindToEpoch(e1, at(0))
	wantCode(t, err, ErrEpoch)
	must(t, g.acceptDeadline(lease(e2, 10), at(0)))
	_, err = g.bindToEpoch(e2, at(0))
	must(t, err)
	wantCode(t, g.retireEpoch(e2), ErrEpoch)
	must(t, g.retireEpoch(e1))
}

func (r *rig) setWatchdog(mode WatchdogMode, file string) {
	r.t.Helper()
	_, err := r.c.SetWatchdog(r.t.Context(), WatchdogRequest{Mode: mode, Device: file})
	must(r.t, err)
}

func (r *rig) readWatchdogLog(file string) string {
	r.t.Helper()
	b, err := os.ReadFile(file)
	must(r.t, err)
	return string(b)
}

func TestWatchdogOfAPrimary(t *testing.T) {
	r := newRig(t)
	r.initData()
	file := filepath.Join(r.base, "watchdog")
	r.setWatchdog(WatchdogRequired, file)
	r.start()
	if st := r.status().Watchdog; st == nil || st.State != WatchdogFailed {
		t.Fatalf("status without a device: %+v", st)
	}
	r.sendLease(e1, time.Minute)
	_, err := r.c.Promote(t.Context(), e1)
	wantCode(t, err, ErrWatchdog)
	if st := r.status(); st.Role != RoleStandby || !st.Epoch.IsZero() {
		t.Fatalf("after the refusal: %+v", st)
	}
	must(t, os.WriteFile(file, nil, 0o600))
	_, err = r.c.Promote(t.Context(), e1)
	wantCode(t, err, ErrEpoch) // The refused promotion has used up the epoch.

	dl := r.sendLease(e2, time.Minute)
	_, err = r.c.Promote(t.Context(), e2)
	must(t, err)
	r.awaitEvent(RoleChange)
	st := r.status().Watchdog
	require.NotNil(t, st, "status of a primary")
	require.Equal(t, WatchdogArmed, st.State, "status of a primary")
	require.Equal(t, watchdogTimeout.Milliseconds(), st.TimeoutMS, "status of a primary")
	r.await("the watchdog is pinged", func() bool { return strings.Count(r.readWatchdogLog(file), ".") > 3 })
	if got := r.readWatchdogLog(file); got[:2] != "T." || strings.Contains(got, "V") {
		t.Fatalf("the device got %q while the server ran", got)
	}
	_, err = r.c.SuspendFencing(t.Context())
	must(t, err)
	if got := r.readWatchdogLog(file); !strings.HasSuffix(got, "V") {
		t.Fatalf("the device got %q although fencing is suspended", got)
	}
	_, err = r.c.ResumeFencing(t.Context(), &dl)
	must(t, err)
	if st := r.status().Watchdog; st == nil || st.State != WatchdogArmed {
		t.Fatalf("status after fencing was resumed: %+v", st)
	}
	_, err = r.c.Stop(t.Context(), StopRequest{Mode: Fast})
	must(t, err)
	if got := r.readWatchdogLog(file); !strings.HasSuffix(got, "V") {
		t.Fatalf("the device got %q although the server ended", got)
	}
	if st := r.status().Watchdog; st.State != WatchdogIdle {
		t.Errorf("status in the end: %+v", st)
	}
}

// TestRefusedRepeatKeepsPromotionFenced checks that a promotion in progress stays bound to its lease when a repeated
// promotion request is refused.
func TestRefusedRepeatKeepsPromotionFenced(t *testing.T) {
	r := newRig(t)
	r.initData()
	file := filepath.Join(r.base, "watchdog")
	r.setWatchdog(WatchdogAutomatic, file)
	st := r.start()
	r.sendLease(e1, time.Minute)
	must(t, unix.Kill(st.Postmaster, unix.SIGSTOP))
	_, err := r.c.Promote(t.Context(), e1)
	must(t, err)
	r.setWatchdog(WatchdogRequired, file)
	_, err = r.c.Promote(t.Context(), e1)
	wantCode(t, err, ErrWatchdog)
	if e := r.status().Epoch; e != e1 {
		t.Errorf("the server is bound to epoch %s, although it may still become writable under the first request", e)
	}
	wantCode(t, r.c.RetireEpoch(t.Context(), e1), ErrEpoch)
	must(t, unix.Kill(st.Postmaster, unix.SIGCONT))
	r.awaitEvent(RoleChange)
}

// TestWatchdogAtTheEndOfTheLease checks that the sentinel kills the server when the lease expires, and then disarms the
// watchdog so that the machine is not reset.
func TestWatchdogAtTheEndOfTheLease(t *testing.T) {
	r := newRig(t)
	r.initData()
	file := filepath.Join(r.base, "watchdog")
	must(t, os.WriteFile(file, nil, 0o600))
	r.setWatchdog(WatchdogAutomatic, file)
	_, dl := r.startPrimary(e1, 6*time.Second)
	if late := lateness(dl, r.awaitEvent(Exited).Status.LastExit); late > 0 {
		t.Errorf("ended %v after the deadline", late)
	}
	if got := r.readWatchdogLog(file); !strings.HasSuffix(got, "V") {
		t.Errorf("the device got %q", got)
	}
	r.expectNoProcesses()
}

func TestOnlyTheConfiguredWatchdogIsInspected(t *testing.T) {
	class := fstest.MapFS{
		"watchdog0/dev": {Data: []byte("247:0\n")}, "watchdog0/nowayout": {Data: []byte("1\n")},
		"watchdog1/dev": {Data: []byte("247:1\n")}, "watchdog1/nowayout": {Data: []byte("0\n")},
		"watchdog2/dev": {Data: []byte("247:2\n")},
	}
	require.True(t, mayBeUnstoppable(class, unix.Mkdev(247, 0)))
	require.True(t, mayBeUnstoppable(class, unix.Mkdev(10, 130)), "/dev/watchdog is the first watchdog")
	require.False(t, mayBeUnstoppable(class, unix.Mkdev(247, 1)))
	require.True(t, mayBeUnstoppable(class, unix.Mkdev(247, 2)), "the kernel does not say")
	require.False(t, mayBeUnstoppable(class, unix.Mkdev(1, 3)), "the device is no watchdog")
}
