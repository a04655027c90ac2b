package ops

import (
	"context"
	"errors"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/transport/rpc"
)

// A front end's refusal stops calls and commands before they reach the node, which is nil here.
func TestLocalAuthorizesEverything(t *testing.T) {
	denied := errors.New("denied")
	l := Local{Authorize: func(context.Context, fsm.Node, *rpc.Method, any) error { return denied }}
	if _, err := admin.RestartStandby.Send(t.Context(), l, rpc.Nearest, rpc.None{}); !errors.Is(err, denied) {
		t.Errorf("call: %v", err)
	}
	if _, err := l.Submit(t.Context(), fsm.NodeRemove{Node: "a"}); !errors.Is(err, denied) {
		t.Errorf("command: %v", err)
	}
}
