package daemon

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReusedProcessIDIsNotTakenForAProxy(t *testing.T) {
	socket := "/run/proxy/" + buildSocketName(os.Getpid())
	pidfd, err := openPidfd(socket)
	require.NoError(t, err)
	defer syscall.Close(pidfd)
	_, err = openPidfd(socket + "1") // The name has another start time.
	if !strings.Contains(fmt.Sprint(err), "is not this node's proxy") {
		t.Errorf("got %v", err)
	}
}
