package metrics

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func newEvents(w io.Writer) Events {
	return Events{slog.New(slog.NewJSONHandler(w, nil)), New("c", "n1", "test")}
}

func TestEmitLogs(t *testing.T) {
	for name, tc := range map[string]struct {
		event Event
		want  map[string]any
	}{
		"all fields": {
			Event{
				Kind: Expired, Node: "n1", Group: 2, Epoch: fsm.Epoch{Inc: 1, N: 17}, Message: "lease lost 0.2 s ago",
			},
			map[string]any{
				"level": "WARN", "msg": "lease lost 0.2 s ago", "event": "expired", "node": "n1", "group": 2.0,
				"epoch": "1.17",
			},
		},
		"group 0 is logged": {
			Event{Kind: Promoted, Message: "m"},
			map[string]any{"level": "INFO", "msg": "m", "event": "promoted", "group": 0.0},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var b bytes.Buffer
			newEvents(&b).Emit(t.Context(), tc.event)
			var got map[string]any
			require.NoError(t, json.Unmarshal(b.Bytes(), &got))
			delete(got, "time")
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

// TestEmitConcurrently emits events from several goroutines, so that the race detector can check Emit.
func TestEmitConcurrently(t *testing.T) {
	e := newEvents(io.Discard)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 50 {
				e.Emit(t.Context(), Event{Kind: Promoted})
			}
		})
	}
	wg.Wait()
	if got := seriesValue(t, e.Metrics, `matriarch_events_total{kind="promoted",name="n1",scope="c"}`); got != "400" {
		t.Errorf("counted %s events, want 400", got)
	}
}
