package consensus

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"matriarch/fsm"
)

// TestLibraryLog checks that the library's informational messages are logged at debug level, and that a repeated
// error is logged once a minute.
func TestLibraryLog(t *testing.T) {
	runInBubble(t, func(t *testing.T, _ *harness) {
		var out bytes.Buffer
		const id = "0aaaaaaa-0000-4000-8000-000000000001"
		state := func() *fsm.State { return &fsm.State{Nodes: map[fsm.NodeID]fsm.Node{id: {Name: "b"}}} }
		var l hclog.Logger = newLibraryLogger(slog.New(slog.NewTextHandler(&out, nil)), "raft", state)
		l.Info("entering follower state")
		for range 5 {
			l.With("peer-id", id).Error("failed to heartbeat", "backoff time", hclog.Fmt("%d ms", 5))
		}
		l.Warn("something else")
		if n := strings.Count(out.String(), "\n"); n != 2 || strings.Contains(out.String(), "entering") {
			t.Errorf("logged:\n%s", &out)
		}
		if !strings.Contains(out.String(), "peer_id=b") || !strings.Contains(out.String(), "5 ms") {
			t.Errorf("arguments are lost:\n%s", &out)
		}
		time.Sleep(time.Minute)
		l.Error("failed to heartbeat")
		if n := strings.Count(out.String(), "\n"); n != 3 {
			t.Errorf("a minute later:\n%s", &out)
		}
	})
}
