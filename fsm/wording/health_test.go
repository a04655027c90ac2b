package wording

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestInconclusiveReason(t *testing.T) {
	why := InconclusiveReason(fsm.HealthCheck{Failed: true, Code: "53300", Text: "sorry"})
	if !strings.Contains(why, "counts as healthy") {
		t.Errorf("too many clients: %q", why)
	}
	// The socket is also missing when the server has just shut down.
	noSocket := fsm.HealthCheck{Failed: true, Errno: "ENOENT", Text: "no such file or directory"}
	if why := InconclusiveReason(noSocket); why != noSocket.Text {
		t.Errorf("no socket: %q", why)
	}
}
