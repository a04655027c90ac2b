package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/transport"
)

var (
	userCall = Declare(Call[string, string]{Name: "user", Timeout: time.Minute, Allowed: OperatorLevel})
	nodeCall = Declare(Call[string, string]{Name: "node", Allowed: DatabaseNode})
)

func newTestRouter() *Router { return NewRouter("self", transport.NewRPCServer(nil), nil) }

func TestCallToOwnNodeNeedsNoNetwork(t *testing.T) {
	r := newTestRouter()
	userCall.HandleFrom(r, func(ctx context.Context, from transport.Peer, req string) (string, error) {
		if _, ok := ctx.Deadline(); !ok {
			t.Error("the call's timeout was not applied")
		}
		return req + " from " + from.NodeID, nil
	})
	for _, to := range []fsm.Node{{ID: "self"}, Nearest} {
		got, err := userCall.Send(t.Context(), r, to, "hello")
		require.NoError(t, err, "to %s", to.ID)
		require.Equal(t, "hello from self", got, "to %s", to.ID)
	}
	if _, err := nodeCall.Send(t.Context(), r, Nearest, ""); !errors.Is(err, transport.ErrArbiter) {
		t.Errorf("a call without a handler returned %v", err)
	}
}

func TestHintCrossesTheNetwork(t *testing.T) {
	r := newTestRouter()
	userCall.Handle(r, func(context.Context, string) (string, error) {
		return "", fmt.Errorf("db1: %w", message.Errorf("the disk is full:\nHINT: free space"))
	})
	_, err := userCall.Send(t.Context(), r, Nearest, "")
	wire, err := json.Marshal(err)
	require.NoError(t, err)
	received := new(transport.Error)
	require.NoError(t, json.Unmarshal(wire, received))
	require.Equal(t, "db1: the disk is full\nHINT:  free space", message.Format("%v", received).Lines())

	received.Parts = nil // A node of an earlier release neither sends nor reads the parts.
	require.Equal(t, "db1: the disk is full: free space", message.Format("%v", received).Lines())
}

func TestOnlyFailuresOfUsersCallsAreRefusals(t *testing.T) {
	r := newTestRouter()
	fail := func(context.Context, string) (string, error) { return "", errors.New("no") }
	userCall.Handle(r, fail)
	nodeCall.Handle(r, fail)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, tc := range map[string]struct {
		call *Call[string, string]
		ctx  context.Context
		want bool
	}{
		"a user's call": {userCall, t.Context(), true},
		"a node's call": {nodeCall, t.Context(), false},
		"cancelled":     {userCall, canceled, false},
	} {
		_, err := tc.call.Send(tc.ctx, r, Nearest, "")
		e, ok := errors.AsType[*transport.Error](err)
		isRefusal := ok && e.Code == transport.CodeRefused
		require.Error(t, err, name)
		require.Equal(t, tc.want, isRefusal, name)
	}
}

var refusingCall = Declare(Call[None, fsm.Result]{
	Name: "refusing", HasFailed: func(r fsm.Result) bool { return !r.OK },
})

func TestHasFailedReadsValuesAndJSON(t *testing.T) {
	for _, c := range []struct {
		method *Method
		answer any
		want   bool
	}{
		{refusingCall.method, fsm.Result{OK: true}, false},
		{refusingCall.method, fsm.Result{}, true},
		{refusingCall.method, json.RawMessage(`{"ok":true}`), false},
		{refusingCall.method, json.RawMessage(`{"ok":false}`), true},
		{refusingCall.method, json.RawMessage(`"text"`), true},
		{userCall.method, json.RawMessage(`{"ok":false}`), false},
	} {
		if got := c.method.HasFailed(c.answer); got != c.want {
			t.Errorf("%s with %v: got %t", c.method.Name, c.answer, got)
		}
	}
}
