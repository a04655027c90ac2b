package agent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestOutageTracker(t *testing.T) {
	const s = time.Second
	works, unproven := fsm.Report{Clients: fsm.ClientProbe{Epoch: epochN(1)}}, fsm.Report{}
	absent := fsm.Report{Conditions: fsm.Conditions{fsm.StandbysAbsent.With()}, Clients: works.Clients}
	suspended := func(d time.Duration) outageSigns {
		return outageSigns{isSuspended: true, waited: d, leaderSilence: d}
	}
	var tracker outageTracker
	start := time.Now()
	hang := fsm.Report{Conditions: fsm.Conditions{fsm.CommitsHang.With(false)}, Clients: works.Clients}
	series := func(length, until time.Duration) outageSigns {
		return outageSigns{waited: length, lastLongWait: start.Add(until)}
	}
	for _, step := range []struct {
		name   string
		at     time.Duration
		report fsm.Report
		signs  outageSigns
		want   fsm.Outage
	}{
		{"the agent has not seen the start", 0, absent, outageSigns{waited: s}, fsm.Outage{}},
		{"clients write", 5 * s, works, outageSigns{}, fsm.Outage{}},
		{"only the leader is silent", 9 * s, works, outageSigns{leaderSilence: 9 * s}, fsm.Outage{}},
		{"the primary is suspended", 13 * s, unproven, suspended(3 * s), fsm.Outage{Age: 3 * s}},
		{"no leader is elected", 40 * s, unproven, suspended(30 * s), fsm.Outage{Age: 30 * s, LostMajority: true}},
		{"a leader answers", 45 * s, absent, outageSigns{}, fsm.Outage{Age: 35 * s, LostMajority: true}},
		{"a standby streams", 47 * s, unproven, outageSigns{}, fsm.Outage{Age: 37 * s, LostMajority: true}},
		{"the end", 48 * s, works, outageSigns{}, fsm.Outage{Age: 38 * s, Length: 38 * s, LostMajority: true}},
		{"later", 60 * s, works, outageSigns{}, fsm.Outage{Age: 50 * s, Length: 38 * s, LostMajority: true}},
		{"the next outage", 70 * s, absent, outageSigns{waited: 2 * s}, fsm.Outage{Age: 2 * s}},
		{"its end", 74 * s, works, outageSigns{}, fsm.Outage{Age: 6 * s, Length: 6 * s}},
		{"a series of waits includes that outage", 80 * s, hang, series(12*s, 80*s), fsm.Outage{Age: 6 * s}},
		{"the last wait is over", 92 * s, hang, series(22*s, 90*s), fsm.Outage{Age: 18 * s}},
		{"the series has ended", 93 * s, works, series(0, 90*s), fsm.Outage{Age: 19 * s, Length: 16 * s}},
	} {
		require.Equal(t, step.want, tracker.update(start.Add(step.at), epochN(1), step.report, step.signs), step.name)
	}
	require.Zero(t, tracker.update(start.Add(99*s), fsm.Epoch{}, unproven, outageSigns{}), "a former primary")
}

func TestAbsenceBeginsWithTheLastNeededStandby(t *testing.T) {
	senders := []decide.Sender{
		{Node: "a", MissingFor: time.Hour}, {Node: "b", StalledFor: time.Minute}, {Node: "asynchronous"},
	}
	for k, want := range []time.Duration{0, time.Minute, time.Hour} {
		require.Equal(t, want, measureAbsence(senders, fsm.NewSyncSet(k, "a", "b")), k)
	}
}
