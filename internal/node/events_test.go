package node

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/api/metrics"
)

func TestEventsFromBeforeTheStartAreNotLoggedAgain(t *testing.T) {
	var log strings.Builder
	n := &node{startedAt: time.Now(), metrics: metrics.New("scope", "n1", "1")}
	n.events = metrics.Events{Log: slog.New(slog.NewTextHandler(&log, nil)), Metrics: n.metrics}
	next := &fsm.State{Index: 2, Groups: map[fsm.GroupID]fsm.Group{0: {}}, History: map[fsm.GroupID][]fsm.HistoryEntry{
		0: {
			{Index: 1, At: n.startedAt.Add(-time.Second), Kind: fsm.EventOpened},
			{Index: 2, At: n.startedAt.Add(time.Millisecond), Kind: fsm.EventReleased},
		},
	}}
	n.emitEvents(&fsm.State{}, next)
	if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "event=released") {
		t.Errorf("want only the event after the start, got:\n%s", got)
	}
}
