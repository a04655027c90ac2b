package ops

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/test/harness/rpctest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// TestLocalAuthorizesEverything checks that a denial stops calls and commands before they reach the node (nil here).
func TestLocalAuthorizesEverything(t *testing.T) {
	denied := errors.New("denied")
	l := Local{Authorize: func(context.Context, fsm.Node, *rpc.Method, any) error { return denied }}
	request := admin.RestartRequest{}
	_, err := admin.RestartStandby.Send(t.Context(), l, rpc.Nearest, request)
	require.ErrorIs(t, err, denied, "call")
	_, err = l.Submit(t.Context(), fsm.NodeRemove{Node: "a"})
	require.ErrorIs(t, err, denied, "command")
}

// recordingNode accepts every command and call, and lists them in order.
type recordingNode struct {
	admin.Node
	events      []any
	hasNoLeader bool
}

func (n *recordingNode) Status(context.Context) view.Status { return viewtest.Status(viewtest.Coord2) }

func (n *recordingNode) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if n.hasNoLeader {
		<-ctx.Done()
		return fsm.Result{}, ctx.Err()
	}
	n.events = append(n.events, c)
	return fsm.Result{OK: true}, nil
}

func (n *recordingNode) Send(_ context.Context, _ fsm.Node, m *rpc.Method, _, _ any) error {
	if m.Name != admin.CheckPermission.Name {
		n.events = append(n.events, m.Name)
	}
	return nil
}

func TestLocalAuditsRequestsBeforeSendingThem(t *testing.T) {
	node, by := &recordingNode{}, fsm.Author{Kind: fsm.AuthorREST, Host: "10.0.0.9"}
	l := Local{Node: node, By: by, Authorize: func(context.Context, fsm.Node, *rpc.Method, any) error { return nil }}
	drop := fsm.SlotDrop{Name: "cdc"}
	_, statusErr := admin.Status.Send(t.Context(), l, rpc.Nearest, rpc.None{})
	_, restartErr := admin.RestartStandby.Send(t.Context(), l, rpc.Nearest, admin.RestartRequest{})
	_, dropErr := l.Submit(t.Context(), drop)
	want := []any{
		admin.Status.Name,
		fsm.RecordRequest{What: fsm.AuditRestart, Node: viewtest.Coord2, By: by},
		admin.RestartStandby.Name,
		fsm.RecordRequest{What: fsm.AuditSlotDrop, By: by},
		drop,
	}
	if err := errors.Join(statusErr, restartErr, dropErr); err != nil || !reflect.DeepEqual(node.events, want) {
		t.Errorf("got %+v and error %v, want %+v", node.events, err, want)
	}
}

func TestLocalWithoutRaftLeaderOnlyReloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &recordingNode{hasNoLeader: true}
		var log strings.Builder
		l := Local{Node: node, Authorize: func(context.Context, fsm.Node, *rpc.Method, any) error { return nil }}
		l.Log = slog.New(slog.NewTextHandler(&log, nil))
		_, restartErr := admin.RestartStandby.Send(t.Context(), l, rpc.Nearest, admin.RestartRequest{})
		_, reloadErr := admin.Reload.Send(t.Context(), l, rpc.Nearest, rpc.None{})
		require.Error(t, restartErr, "restart")
		require.NoError(t, reloadErr, "restart")
		require.True(t, reflect.DeepEqual(node.events, []any{admin.Reload.Name}), "restart: %+v", node.events)
		if !strings.Contains(log.String(), "not recorded in the history") {
			t.Errorf("the unrecorded reload is not in the log: %q", log.String())
		}
	})
}

// newLeader is a Raft leader that receives the first keepalive of one node after a second.
type newLeader struct {
	admin.Node
	elected time.Time
}

func (n newLeader) Status(context.Context) view.Status {
	st := viewtest.Healthy()
	st.Raft.LeadingFor = time.Since(n.elected) + time.Millisecond
	if st.Raft.LeadingFor < time.Second {
		delete(st.SinceKeepalive, viewtest.Coord2)
	}
	return st
}

func (n newLeader) Send(ctx context.Context, _ fsm.Node, _ *rpc.Method, _, resp any) error {
	return rpctest.Answer(resp, n.Status(ctx), nil)
}

// followerOf is a Raft follower that sends all calls to its leader.
type followerOf struct{ newLeader }

func (followerOf) Status(context.Context) view.Status { return viewtest.Status(viewtest.Coord3) }

func TestLocalWaitsForFirstKeepalives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Local{Authorize: func(context.Context, fsm.Node, *rpc.Method, any) error { return nil }}
		for _, isLeader := range []bool{true, false} {
			leader := newLeader{elected: time.Now()}
			l.Node = followerOf{leader}
			if isLeader {
				l.Node = leader
			}
			st, err := l.Cluster(t.Context())
			require.NoError(t, err)
			require.Contains(t, st.SinceKeepalive, viewtest.Coord2)
		}
	})
}
