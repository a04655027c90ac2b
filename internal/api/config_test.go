package api

import (
	"context"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view/viewtest"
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
		s := New(Config{Source: w, Log: slog.New(slog.DiscardHandler), Access: access, Judge: judge})
		got := ask(t, s, "10.0.0.1", method, "/config", `{"ttl":30}`, "Authorization", basicAdmin)
		settings := w.st.State.Cluster.Settings
		changed := settings.TTL == 30*time.Second
		if got.Code != want || settings.DegradeAfter != 9*time.Second || changed != (want == http.StatusOK) {
			t.Errorf("%s: status %d %s, settings %+v", method, got.Code, got.Body, settings)
		}
	}
}
