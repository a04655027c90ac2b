package routing

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/session"
	"matriarch/pgmanager"
	"matriarch/transport"
)

func (a proxyAgent) AskAboutBackend(ctx context.Context, q proxy.BackendQuestion) (session.Answer, error) {
	s := a.env.State()
	if !s.IsMember(q.Node, s.Nodes[q.Node].Group) {
		return session.NoAnswer, errors.New("the node is no member of a group")
	}
	others, err := listOtherPrimaries(s, q)
	if err != nil {
		return session.NoAnswer, err
	}
	calls, ctx := errgroup.WithContext(ctx)
	for _, n := range others {
		calls.Go(func() error {
			_, err := proxy.AskAboutBackend.Send(ctx, a.env.Router, n, q)
			return err
		})
	}
	answer, err := proxy.AskAboutBackend.Send(ctx, a.env.Router, s.Nodes[q.Node], q)
	err = errors.Join(calls.Wait(), err)
	if refusal, isRefused := errors.AsType[*transport.Error](err); isRefused && refusal.Code == transport.CodeNotFound {
		return session.IsUnsupported, nil
	}
	return answer, err
}

// listOtherPrimaries returns the nodes that must confirm a commit besides the backend's own.
func listOtherPrimaries(s *fsm.State, q proxy.BackendQuestion) (others []fsm.Node, _ error) {
	if q.Question != session.AskCompleted || q.MayBeStandby {
		return nil, nil
	}
	for _, id := range s.ActiveGroups() {
		if id == q.Group {
			continue
		}
		n, exists := s.Primary(id)
		if !exists {
			return nil, fmt.Errorf("%s has no primary", s.Label(id))
		}
		others = append(others, n)
	}
	return others, nil
}

// answerAboutBackend answers a proxy's question from the local server.
func answerAboutBackend(ctx context.Context, c *pgmanager.Commits, q proxy.BackendQuestion) (session.Answer, error) {
	switch q.Question {
	case session.AskActivity:
		switch state, err := c.ReadState(ctx); {
		case slices.Contains(state.AwaitingStandby, q.PID):
			return session.AwaitsStandby, err
		case slices.Contains(state.WritingWAL, q.PID):
			return session.WritesWAL, err
		default:
			return session.IsCancellable, err
		}
	case session.AskWarnings:
		hiding, err := c.ListHidingWarnings(ctx)
		if slices.Contains(hiding, q.PID) {
			return session.HidesWarnings, err
		}
		return session.ShowsWarnings, err
	case session.AskReplicated, session.AskCompleted:
		// Citus names a prepared transaction after the group and the process that coordinate it.
		return session.IsConfirmed, c.AwaitReplication(ctx, fmt.Sprintf("citus_%d_%d_", q.Group, q.PID), q.MayBeStandby)
	}
	return session.IsUnsupported, nil
}
