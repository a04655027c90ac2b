package container

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/poll"
)

func TestSupervisorRestartsReapsAndStops(t *testing.T) {
	t.Chdir(t.TempDir())
	// The first agent leaves an orphan and crashes. The second one kills the orphan, and waits for SIGINT.
	const agent = `[ -e orphan ] || { sleep 60 & echo $! >orphan; exit 1; }
		trap 'touch interrupted; exit 0' INT; kill $(cat orphan); while sleep 0.05; do :; done`
	stop, result := make(chan struct{}), make(chan error)
	go func() {
		result <- new(supervisor).run(supervisorOptions{
			command: []string{"/bin/sh", "-c", agent}, log: discardLog, stop: stop,
		})
	}()
	err := poll.Within(t.Context(), time.Minute, func(context.Context) (bool, error) {
		pid, _ := os.ReadFile("orphan")
		return !exists("/proc/" + strings.TrimSpace(string(pid))), nil // A zombie would still be listed.
	})
	close(stop)
	must(t, errors.Join(err, <-result))
	if !exists("interrupted") {
		t.Error("the agent did not get SIGINT")
	}
}

func TestSupervisorEndsWithARemovedNode(t *testing.T) {
	want := errors.New("removed")
	o := supervisorOptions{command: []string{"/bin/true"}, log: discardLog, onCleanExit: func() error { return want }}
	require.ErrorIs(t, new(supervisor).run(o), want)
}
