package fsm

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func primaryReports(failure ProbeFailure, conditions ...Condition) Tick {
	r := Report{
		State: StateRunning, Open: true, Conditions: conditions, Clients: ClientProbe{Epoch: ep(1), Failure: failure},
	}
	return Tick{Reports: map[NodeID]Report{"a": r}}
}

func listOutageEvents(s *State) (events []Event) {
	for _, h := range s.History[0] {
		if h.Kind.IsOutage() {
			events = append(events, h.Event)
		}
	}
	return events
}

func openPrimaryWithProtocol(t *testing.T, protocol int) *State {
	t.Helper()
	s, _ := applyAll(t, NewState(), withSyncSet...)
	s.Cluster.ActiveProtocol = protocol
	return s
}

func TestOutageOfRunningPrimaryIsRecorded(t *testing.T) {
	works, noLogin := ProbeFailure{}, ProbeFailure{Database: "shop", Step: ProbeLogin}
	hang := CommitsHang.With(false)
	noResult := Tick{Reports: map[NodeID]Report{"a": {State: StateRunning}}}
	for name, tc := range map[string]struct {
		ticks []Command
		begun Event
		took  time.Duration
	}{
		"commits hang": {
			[]Command{primaryReports(works, hang), primaryReports(noLogin, hang)},
			Event{Fault: hang, Duration: MaxCommitWait},
			50 * time.Second,
		},
		"no standby": {
			[]Command{primaryReports(works, StandbysAbsent.With())},
			Event{Fault: StandbysAbsent.With()},
			40 * time.Second,
		},
		"logins fail": {[]Command{primaryReports(noLogin), noResult}, Event{Probe: &noLogin}, 40 * time.Second},
	} {
		s, _ := applyAll(t, openPrimaryWithProtocol(t, outageProtocol), primaryReports(works))
		require.Empty(t, listOutageEvents(s), name)
		s, _ = applyAll(t, s, tc.ticks...)
		data, err := Encode(primaryReports(works), "end", testTime.Add(40*time.Second))
		require.NoError(t, err)
		s, _ = Apply(s, s.Index+1, data)
		tc.begun.Kind, tc.begun.Node = EventOutageBegun, "a"
		require.Equal(t, []Event{tc.begun, {Kind: EventOutageEnded, Node: "a", Duration: tc.took}},
			listOutageEvents(s), name)

		s, _ = applyAll(t, openPrimaryWithProtocol(t, outageProtocol-1), tc.ticks...)
		require.Empty(t, listOutageEvents(s), "%s: an older node would have a different history", name)
	}
}

func TestReportFromBeforeOpeningIsNoOutage(t *testing.T) {
	waiting := Report{State: StatePromoting, Conditions: Conditions{StandbysAbsent.With()}}
	s, _ := applyAll(t, openPrimaryWithProtocol(t, outageProtocol), Tick{Reports: map[NodeID]Report{"a": waiting}})
	require.Empty(t, listOutageEvents(s))
}

func TestOnlyTheSwitchoversPauseExplainsAnOutage(t *testing.T) {
	checking, demoting := &Operation{Phase: Check}, &Operation{Phase: Demote}
	for op, want := range map[*Operation]int{checking: 1, demoting: 0} {
		op.Kind, op.Epoch = Switchover, ep(1)
		s := openPrimaryWithProtocol(t, outageProtocol)
		g := s.Groups[0]
		g.Op = op
		s.Groups[0] = g
		s, _ = applyAll(t, s, primaryReports(ProbeFailure{Step: ProbeLogin}))
		require.Len(t, listOutageEvents(s), want, op.Phase)
	}
}

func TestFlappingFaultKeepsChangesOfPrimaryInHistory(t *testing.T) {
	s := openPrimaryWithProtocol(t, outageProtocol)
	before := slices.Clone(s.History[0])
	for range maxHistory {
		s, _ = applyAll(t, s, primaryReports(ProbeFailure{Step: ProbeLogin}), primaryReports(ProbeFailure{}))
	}
	require.Equal(t, before, s.History[0][:len(before)])
	require.Len(t, listOutageEvents(s), maxOutageEvents)
	require.Equal(t, s.Index, s.History[0][len(s.History[0])-1].Index, "the newest outage stays")
}

func TestOutageWithoutMajorityHasItsWholeLength(t *testing.T) {
	report := func(o Outage, probed Epoch) Tick {
		return Tick{Reports: map[NodeID]Report{"a": {Outage: o, Clients: ClientProbe{Epoch: probed}}}}
	}
	waits := report(Outage{Age: 38 * time.Second, LostMajority: true}, Epoch{})
	ended := report(Outage{Age: 42 * time.Second, Length: 40 * time.Second, LostMajority: true}, ep(1))
	later := report(Outage{Age: time.Hour, Length: 40 * time.Second, LostMajority: true}, ep(1))
	for age, ticks := range map[time.Duration][]Command{
		38 * time.Second: {waits, waits, ended, later},
		42 * time.Second: {ended, later}, // The outage has ended before the first report.
	} {
		s, _ := applyAll(t, openPrimaryWithProtocol(t, outageProtocol), ticks...)
		require.Equal(t, []Event{
			{Kind: EventOutageBegun, Node: "a", Duration: age, IsMeasured: true, LostMajority: true},
			{Kind: EventOutageEnded, Node: "a", Duration: 40 * time.Second, IsMeasured: true},
		}, listOutageEvents(s))
	}
	require.True(t, ended.Reports["a"].EqualIgnoringProgress(later.Reports["a"]), "the age causes no Raft entry")
	require.Equal(t, outageProtocol, RequiredProtocol(waits))
}
