package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestCheckClones(t *testing.T) {
	began := time.Now()
	event := func(second time.Duration, kind fsm.EventKind, code fsm.ReasonCode) fsm.HistoryEntry {
		return fsm.HistoryEntry{
			At: began.Add(second * time.Second), Kind: kind, Subject: host(h1), Reason: code.With(),
		}
	}
	kill := func(second time.Duration, node int) injectedFault {
		return injectedFault{at(0, time.Second, "kill host", node), began.Add(second * time.Second), node}
	}
	for name, tc := range map[string]struct {
		code       fsm.ReasonCode
		step       fsm.EventKind
		fault      injectedFault
		violations int
	}{
		"undisturbed rewind":     {"cloning", fsm.EventPromoted, kill(1, h1), 1},
		"interrupted rewind":     {"cloning", fsm.EventPromoted, kill(5, h2), 0},
		"fault in another group": {"cloning", fsm.EventPromoted, kill(5, h4), 1},
		"removed WAL":            {"cloning_for_removed_wal", fsm.EventPromoted, kill(5, h1), 1},
		"recorded promotion":     {"cloning_foreign_timeline", fsm.EventPromoted, kill(5, h1), 1},
		"interrupted promotion":  {"cloning_foreign_timeline", fsm.EventExpired, kill(2, h1), 0},
	} {
		v := verdict{began: began, injected: []injectedFault{tc.fault}, history: history{
			0: {event(2, fsm.EventGranted, ""), event(3, tc.step, ""), event(9, fsm.EventCloning, tc.code)},
		}}
		v.checkClones()
		if len(v.violations) != tc.violations || v.countEvents(fsm.EventCloning) != 1 {
			t.Errorf("%s: %q", name, v.violations)
		}
	}
}

func TestInterruptedCloneJustifiesItsRepetition(t *testing.T) {
	began := time.Now()
	first := fsm.HistoryEntry{At: began, Kind: fsm.EventCloning, Subject: host(h1)}
	second := first
	second.At = began.Add(2 * rewindWindow)
	second.Reason = fsm.ReasonCloning.With(fsm.Quote("unfinished clone"), host(h2))
	kill := []injectedFault{{at(0, time.Second, "kill host", h2), began.Add(time.Second), h2}}
	require.True(t, isCloneJustified(0, second, []fsm.HistoryEntry{first}, kill))
	require.False(t, isCloneJustified(0, second, []fsm.HistoryEntry{first}, nil), "no fault has hit the first clone")
	require.False(t, isCloneJustified(0, second, nil, kill), "there was no first clone")
}
