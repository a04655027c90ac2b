package takeover

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/adopt"
)

// TestPatroniExitsDuringSurvey surveys a host whose Patroni exits instead of answering. That is an error, unless the
// takeover has told Patroni to stop.
func TestPatroniExitsDuringSurvey(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	account, err := osuser.Current()
	must(err)
	for _, phase := range []Phase{StandingBy, PatroniStopped} {
		dir := t.TempDir()
		file := filepath.Join(dir, "patroni.yml")
		process := &exec.Cmd{Path: "/bin/sh", Args: []string{"python", "patroni", file}, Dir: dir}
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_ = process.Process.Kill()
			w.WriteHeader(http.StatusInternalServerError)
		}))
		address := strings.TrimPrefix(api.URL, "http://")
		must(os.WriteFile(file, []byte("restapi: {listen: '"+address+"', connect_address: '"+address+"'}"), 0o600))
		must(os.WriteFile(filepath.Join(dir, "patroni"), []byte("echo; read line"), 0o600))
		_, err := process.StdinPipe()
		must(err)
		stdout, err := process.StdoutPipe()
		must(err)
		must(process.Start())
		_, err = stdout.Read(make([]byte, 1))
		must(err)

		record := Record{Phase: phase, Service: patroni.Service{ConfigPath: file}}
		h, err := OpenHost(t.Context(), account, record, config.Config{}, &adopt.Adopter{})
		if isStopped := err == nil && h.Status == nil; isStopped != (phase == PatroniStopped) {
			t.Errorf("phase %v: got the error %v", phase, err)
		}
		api.Close()
		_, _ = process.Process.Kill(), process.Wait()
	}
}
