package account

import (
	"errors"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

func TestFilterDeniesUnixSockets(t *testing.T) {
	if os.Getenv("MATRIARCH_TEST_FILTER") == "" { // The filter is permanent, so it needs a process of its own.
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "MATRIARCH_TEST_FILTER=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	filterErr := filterSystemCalls()
	_, tcpErr := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	_, unixErr := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	killErr := unix.Kill(os.Getppid(), 0)
	if filterErr != nil || tcpErr != nil || !errors.Is(unixErr, unix.EPERM) || !errors.Is(killErr, unix.EPERM) {
		t.Errorf("filter: %v, TCP socket: %v, Unix socket: %v, kill: %v", filterErr, tcpErr, unixErr, killErr)
	}
}
