package takeover

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/adopt"
)

// openHostWithAPI calls OpenHost while a process that looks like Patroni runs. The function answer returns the status
// of each response of its REST API.
func openHostWithAPI(t *testing.T, phase Phase, answer func(*os.Process) int) (*Host, error) {
	must := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	account, err := osuser.Current()
	must(err)
	dir := t.TempDir()
	file := filepath.Join(dir, "patroni.yml")
	process := &exec.Cmd{Path: "/bin/sh", Args: []string{"python", "patroni", file}, Dir: dir}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(answer(process.Process))
		_, _ = w.Write([]byte("{}"))
	}))
	defer api.Close()
	address := strings.TrimPrefix(api.URL, "http://")
	must(os.WriteFile(file, []byte("restapi: {listen: '"+address+"', connect_address: '"+address+"'}"), 0o600))
	must(os.WriteFile(filepath.Join(dir, "patroni"), []byte("echo; read line"), 0o600))
	_, err = process.StdinPipe()
	must(err)
	stdout, err := process.StdoutPipe()
	must(err)
	must(process.Start())
	defer func() { _, _ = process.Process.Kill(), process.Wait() }()
	_, err = stdout.Read(make([]byte, 1))
	must(err)

	record := Record{Phase: phase, Service: patroni.Service{ConfigPath: file}}
	return OpenHost(t.Context(), account, record, config.Config{}, &adopt.Adopter{})
}

// TestPatroniExitsDuringSurvey surveys a host whose Patroni exits instead of answering. That is an error, unless the
// takeover has asked Patroni to stop.
func TestPatroniExitsDuringSurvey(t *testing.T) {
	for _, phase := range []Phase{StandingBy, PatroniStopped} {
		h, err := openHostWithAPI(t, phase, func(p *os.Process) int {
			_ = p.Kill()
			return http.StatusInternalServerError
		})
		if isStopped := err == nil && h.Status == nil; isStopped != (phase == PatroniStopped) {
			t.Errorf("phase %v: got the error %v", phase, err)
		}
	}
}

func TestPatroniStartsDuringSurvey(t *testing.T) {
	var requests atomic.Int32
	h, err := openHostWithAPI(t, StandingBy, func(*os.Process) int {
		if requests.Add(1) <= 2 {
			return http.StatusInternalServerError
		}
		return http.StatusOK
	})
	require.NoError(t, err, "the survey did not wait for the REST API")
	require.NotNil(t, h.Status)
}
