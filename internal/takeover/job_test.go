package takeover

import (
	"context"
	"errors"
	"io"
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

func openInPhase(t *testing.T, phase Phase) *Job {
	t.Helper()
	dir := t.TempDir()
	saveErr := Record{Phase: phase}.Save(dir)
	j, err := OpenJob(&env.Env{Config: config.Config{StateDir: dir}}, nil)
	require.NoError(t, errors.Join(saveErr, err))
	return j
}

// loopProbe is a Loop that shows whether it runs.
type loopProbe struct{ isRunning atomic.Bool }

func (p *loopProbe) run(ctx context.Context) error {
	p.isRunning.Store(true)
	defer p.isRunning.Store(false)
	<-ctx.Done()
	return nil
}

func TestLoopsRunOnlyInTheirPhases(t *testing.T) {
	for _, phase := range []Phase{
		StandingBy, PatroniStopped, Managed, Released, Returned,
	} {
		synctest.Test(t, func(t *testing.T) {
			var agent, idle loopProbe
			j, ended := openInPhase(t, phase), make(chan error, 2)
			go func() { ended <- j.WhileManaging(agent.run)(t.Context()) }()
			go func() { ended <- j.WhileNotManaging(idle.run)(t.Context()) }()
			expectManaging := func(want bool) {
				t.Helper()
				synctest.Wait()
				if a, i := agent.isRunning.Load(), idle.isRunning.Load(); a != want || i == want || len(ended) > 0 {
					t.Errorf("started in %s: managing %t, idle %t, %d loops have ended", phase, a, i, len(ended))
				}
			}
			expectManaging(phase == Managed)
			j.beginManaging()
			expectManaging(true)
			if j.managingLoops.TryLock() {
				t.Error("an undo would not wait for the loop")
			}
			j.endManaging()
			expectManaging(false)
			if !j.managingLoops.TryLock() {
				t.Error("an undo would wait forever")
			}
		})
	}
}

func TestWhileManagingReturnsErrorOfLoop(t *testing.T) {
	loop := openInPhase(t, Managed).WhileManaging(func(context.Context) error { return io.EOF })
	require.ErrorIs(t, loop(t.Context()), io.EOF)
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
