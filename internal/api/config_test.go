package api

import (
	"context"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/viewtest"
)

// racingWriter commits another user's change of the settings just before the first command that it is given.
type racingWriter struct {
	*writer
	raced bool
}

func (w *racingWriter) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if !w.raced {
		w.raced = true
		settings := w.st.State.Cluster.Settings
		settings.DegradeAfter = 9 * time.Second
		if _, err := w.writer.Submit(ctx, w.st.State.Cluster.ReplaceSettings(settings, "anna")); err != nil {
			return fsm.Result{}, err
		}
	}
	return w.writer.Submit(ctx, c)
}

func TestConfigKeepsConcurrentChange(t *testing.T) {
	for method, want := range map[string]int{"PATCH": http.StatusOK, "PUT": http.StatusConflict} {
		w := &racingWriter{writer: &writer{st: viewtest.Status(viewtest.Coord1)}}
		access := Access{Writes: true, Credentials: credentials, Names: called}
		s := New(Config{Source: w, Log: slog.New(slog.DiscardHandler), Access: access})
		got := ask(t, s, "10.0.0.1", method, "/config", `{"ttl":30}`, "Authorization", basicAdmin)
		settings := w.st.State.Cluster.Settings
		changed := settings.TTL == 30*time.Second
		if got.Code != want || settings.DegradeAfter != 9*time.Second || changed != (want == http.StatusOK) {
			t.Errorf("%s: status %d %s, settings %+v", method, got.Code, got.Body, settings)
		}
	}
}

// A node that is up must validate a new value. A node that is down has no say, and removing a value needs no answer.
func TestConfigNeedsValidationByLiveNodes(t *testing.T) {
	s, w := strangers(Access{Writes: true})
	w.validate = func(_ context.Context, n fsm.Node, _ fsm.Parameters) ([]settings.Change, error) {
		if n.ID == viewtest.Coord3 {
			return nil, context.DeadlineExceeded
		}
		return nil, nil
	}
	for _, c := range []struct {
		value   string
		silence time.Duration
		status  int
	}{
		{`"8MB"`, 0, http.StatusServiceUnavailable},
		{`"9MB"`, time.Minute, http.StatusOK},
		{"null", 0, http.StatusOK},
	} {
		w.st.Heard[viewtest.Coord3], w.commands = c.silence, nil
		body := `{"postgresql":{"parameters":{"work_mem":` + c.value + `}}}`
		got := ask(t, s, "10.0.0.1", "PATCH", "/config", body, "Authorization", basicAdmin)
		if got.Code != c.status || (len(w.commands) > 0) != (c.status == http.StatusOK) {
			t.Errorf("%+v: status %d %s, commands %v", c, got.Code, got.Body, w.commands)
		}
	}
}
