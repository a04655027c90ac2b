package process

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSetTimerSlack(t *testing.T) {
	err := SetTimerSlack()
	if errors.Is(err, fs.ErrPermission) {
		t.Skipf("needs the right to set the timer slack: %v", err)
	}
	require.NoError(t, err)
	tasks, err := os.ReadDir("/proc/self/task")
	require.NoError(t, err)
	for _, task := range tasks {
		b, err := os.ReadFile("/proc/" + task.Name() + "/timerslack_ns")
		if err == nil && strings.TrimSpace(string(b)) != "1000000" {
			t.Errorf("thread %s has a slack of %s ns", task.Name(), b)
		}
	}
}
