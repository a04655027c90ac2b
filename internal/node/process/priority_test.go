package process

import (
	"errors"
	"io/fs"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestChildrenDoNotInheritThePriority(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_, err := raiseThreadPriority(nil)
	if errors.Is(err, fs.ErrPermission) {
		t.Skipf("needs the right to raise the priority: %v", err)
	}
	require.NoError(t, err)
	if attr, err := unix.SchedGetAttr(0, 0); err != nil || attr.Nice != niceValue {
		t.Errorf("this thread has the attributes %+v: %v", attr, err)
	}
	if out, err := exec.Command("nice").Output(); err != nil || strings.TrimSpace(string(out)) != "0" {
		t.Errorf("a child has the nice value %q: %v", out, err)
	}
}
