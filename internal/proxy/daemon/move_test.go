package daemon

import (
	"context"
	"net"
	"testing"

	"matriarch/internal/proxy"
)

func TestSessionsOfAnExitedProcessAreReportedOnce(t *testing.T) {
	agentSide, proxySide := net.Pipe()
	all, p := handlers{}, &process{link: newLink(agentSide)}
	holdSessions.handle(all, func(context.Context, proxy.HoldRequest) (proxy.HoldResult, error) {
		return proxy.HoldResult{Unlisted: 1}, nil
	})
	go newLink(proxySide).serve(t.Context(), all)
	go p.serve(t.Context(), nil)
	s := &Supervisor{processes: []*process{p}}
	expectOneSession := func(action proxy.HoldAction) {
		t.Helper()
		got, err := s.Hold(t.Context(), proxy.HoldRequest{Action: action, Operation: "switchover"})
		if err != nil || got.Unlisted != 1 {
			t.Errorf("got %+v, %v", got, err)
		}
	}
	expectOneSession(proxy.Park)
	expectOneSession(proxy.ListEnded)
	_ = proxySide.Close()
	expectOneSession(proxy.ListEnded)
}
