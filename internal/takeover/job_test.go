package takeover

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
)

func TestNodeManagesServerOnlyInPhaseManaged(t *testing.T) {
	for _, phase := range []Phase{StandingBy, PatroniStopped, Managed, Released, Returned} {
		e := &env.Env{Config: config.Config{StateDir: t.TempDir()}, Management: env.NewManagement()}
		require.NoError(t, Record{Phase: phase}.Save(e.Config.StateDir))
		_, err := OpenJob(e, nil)
		require.NoError(t, err)
		require.Equal(t, phase == Managed, e.Management.IsActive(), phase)
	}
}

type portProbe struct{ isBound atomic.Bool }

func (p *portProbe) Unbind() { p.isBound.Store(false) }

func (p *portProbe) Bind() error {
	p.isBound.Store(true)
	return nil
}

// startFakePatroni starts a process with Patroni's command line, and returns a function that ends it.
func startFakePatroni(t *testing.T) (service patroni.Service, stop func()) {
	t.Helper()
	service.ConfigPath = filepath.Join(t.TempDir(), "patroni.yml")
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "echo; read line", "patroni", service.ConfigPath)
	cmd.Args[0] = "python3"
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	require.NoError(t, errors.Join(inErr, outErr, cmd.Start()))
	_, err := stdout.Read(make([]byte, 1))
	require.NoError(t, err)
	return service, func() { _, _ = stdin.Close(), cmd.Wait() }
}

func TestRestartedNodeBindsPortWhenPatroniExits(t *testing.T) {
	for phase, want := range map[Phase]bool{StandingBy: false, PatroniStopped: true, Released: false, Returned: false} {
		service, stopPatroni := startFakePatroni(t)
		synctest.Test(t, func(t *testing.T) {
			port, ended := &portProbe{}, make(chan error, 1)
			self := osuser.Account{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
			j := &Job{Port: port, pg: &pgmanager.Instance{Host: &host.Host{Account: self}}}
			j.record.Store(&Record{Phase: phase, Service: service})
			go func() { ended <- j.BindPortAfterPatroni(t.Context()) }()
			synctest.Wait()
			if port.isBound.Load() {
				t.Errorf("%s: the node bound the port of a running Patroni", phase)
			}
			stopPatroni()
			err := <-ended
			require.NoError(t, err, "%s: %t", phase, !want)
			require.Equal(t, want, port.isBound.Load(), "%s: %t", phase, !want)
		})
	}
}
