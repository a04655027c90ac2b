package patroni

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPauseStateCountsOnceSaved(t *testing.T) {
	dir, patches := t.TempDir(), make(chan []byte, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		patch, _ := io.ReadAll(r.Body)
		patches <- patch
	}))
	defer server.Close()
	c := Client{Config: Config{"restapi.listen": server.Listener.Addr().String(), "postgresql.data_dir": dir}}
	previous := Resumed // The file does not exist yet.
	for _, step := range []struct {
		state PauseState
		patch string
	}{
		{PauseRequested, `{"pause": true, "matriarch_pause_confirmed": null}`},
		{PauseConfirmed, `{"pause": true, "matriarch_pause_confirmed": true}`},
		{Resumed, `{"pause": null, "matriarch_pause_confirmed": null}`},
	} {
		require.NoError(t, c.SetPauseState(t.Context(), step.state))
		if patch, got := string(<-patches), c.ReadSavedPauseState(); patch != step.patch || got != previous {
			t.Errorf("%s: sent %s, and read %q before Patroni saved the patch", step.state, patch, got)
		}
		expectSavedPauseState(t, c, step.patch, step.state)
		previous = step.state
	}
	expectSavedPauseState(t, c, `{"matriarch_pause_confirmed": true}`, Resumed) // after 'patronictl resume'
	expectSavedPauseState(t, c, `{"pause": true, "matriarch_`, Resumed)
}

func expectSavedPauseState(t *testing.T, c Client, saved string, want PauseState) {
	t.Helper()
	err := os.WriteFile(filepath.Join(c.Config["postgresql.data_dir"], "patroni.dynamic.json"), []byte(saved), 0o600)
	if got := c.ReadSavedPauseState(); err != nil || got != want {
		t.Errorf("%s: got %q, want %q: %v", saved, got, want, err)
	}
}
