package process

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"
)

func TestSetTimerSlack(t *testing.T) {
	err := SetTimerSlack()
	if errors.Is(err, fs.ErrPermission) {
		t.Skipf("needs the right to set the timer slack: %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	for _, task := range tasks {
		b, err := os.ReadFile("/proc/" + task.Name() + "/timerslack_ns")
		if err == nil && strings.TrimSpace(string(b)) != "1000000" {
			t.Errorf("thread %s has a slack of %s ns", task.Name(), b)
		}
	}
}
