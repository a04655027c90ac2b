package host

import (
	"bufio"
	"bytes"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/clitest"
)

func TestHasRestartJob(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		jobs string
		want bool
	}{
		"restart":      {"1234 matriarch.service restart running\n", true},
		"stop":         {"1234 matriarch.service stop    running\n", false},
		"nothing":      {"", false},
		"another unit": {"7 my-matriarch.service restart waiting\n", false},
		"both":         {"7 my-matriarch.service restart waiting\n1234 matriarch.service stop running\n", false},
	} {
		if got := hasRestartJob(tc.jobs, "matriarch.service"); got != tc.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

// TestStopCommand checks that the command interrupts the process and waits for its exit, and that it does nothing if
// there is no process.
func TestStopCommand(t *testing.T) {
	t.Setenv("MAINPID", "")
	stop := func(args ...string) (int, string) {
		var out, errs bytes.Buffer
		return clitest.RunReal(t.Context(), append([]string{"matriarch", "stop"}, args...), nil, &out, &errs),
			errs.String()
	}
	if code, stderr := stop(); code != 0 {
		t.Errorf("without a process: exit %d %s", code, stderr)
	}
	if code, stderr := stop("--pid", "1"); code != 2 {
		t.Errorf("pid 1: exit %d %s", code, stderr)
	}
	cmd := exec.Command("sh", "-c", "trap 'sleep 0.2; exit 7' INT; echo ready; while :; do sleep 0.05; done")
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	require.NoError(t, err)
	defer cmd.Process.Kill()
	// Wait until the trap is set.
	_, err = bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	if code, stderr := stop("--pid", strconv.Itoa(cmd.Process.Pid)); code != 0 {
		t.Errorf("exit %d %s", code, stderr)
	}
	<-ended
	if got := cmd.ProcessState.ExitCode(); got != 7 {
		t.Errorf("the process ended with %d", got)
	}
}
