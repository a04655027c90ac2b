package fence

import (
	"testing"
	"time"
)

func TestAlarm(t *testing.T) {
	a, err := newAlarm()
	must(t, err)
	defer a.close()
	firesWithin := func(limit time.Duration) bool {
		select {
		case <-a.expiries():
			return true
		case <-time.After(limit):
			return false
		}
	}
	began := Clock().Boot
	must(t, a.set(began+time.Hour))
	must(t, a.set(began+50*time.Millisecond)) // This moves the alarm to an earlier time.
	if !firesWithin(waitLimit) || Clock().Boot-began < 50*time.Millisecond {
		t.Errorf("the alarm fired %s after it was set to 50 ms, or never", Clock().Boot-began)
	}
	must(t, a.set(began)) // This time is in the past.
	if !firesWithin(waitLimit) {
		t.Error("an alarm in the past did not fire")
	}
	must(t, a.set(began))
	must(t, a.set(began+time.Hour))
	if firesWithin(50 * time.Millisecond) {
		t.Error("the alarm fired before its time")
	}
	var none *alarm
	if none.expiries() != nil {
		t.Error("a nil alarm has an expiry channel")
	}
	none.close()
}

// TestSleepDuration checks that the event loop's sleep depends on the next event: SIGQUIT before the deadline, SIGKILL
// at the deadline, or an earlier stop timeout. The sleeps get shorter as the event approaches.
func TestSleepDuration(t *testing.T) {
	now := Stamp{Raw: time.Hour, Boot: 2 * time.Hour}
	lease := Deadline{
		Instance: "i", Epoch: Epoch{Inc: 1, N: 1}, Raw: now.Raw + 5*time.Second,
		Boot: now.Boot + 5*time.Second,
	}
	soon := now.Add(time.Second)
	tests := []struct {
		name     string
		s        sentinel
		hasAlarm bool
		want     time.Duration
	}{
		{"half the time until SIGQUIT", sentinel{phase: running}, true, 2 * time.Second},
		{"no alarm", sentinel{phase: running}, false, deadlinePoll},
		{"half the time until the deadline", sentinel{phase: stopping, fenced: true}, true, 2500 * time.Millisecond},
		{
			"a stop timeout comes first",
			sentinel{phase: stopping, fenced: true, killAt: &soon},
			true, 500 * time.Millisecond,
		},
	}
	for _, tt := range tests {
		s := &tt.s
		s.guard.bound, s.guard.primary = lease, true
		if tt.hasAlarm {
			s.alarm = &alarm{}
		}
		if got, ok := s.sleepDuration(now); !ok || got != tt.want {
			t.Errorf("%s: %s, %v, want %s", tt.name, got, ok, tt.want)
		}
	}
	s := &sentinel{phase: running, alarm: &alarm{}}
	s.guard.bound, s.guard.primary = lease, true
	for _, left := range []time.Duration{1500 * time.Millisecond, 150 * time.Millisecond, 40 * time.Millisecond, 0} {
		got, _ := s.sleepDuration(now.Add(4*time.Second - left))
		if want := min(left, max(left/2, deadlinePoll)); got != want {
			t.Errorf("%s before SIGQUIT: the loop sleeps for %s, want %s", left, got, want)
		}
	}
}
