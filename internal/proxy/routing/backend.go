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

func (a proxyAgent) AskAboutBackend(ctx context.Context, q proxy.BackendQuestion) (proxy.BackendReply, error) {
	s := a.env.State()
	if q.Participant != nil {
		if _, exists := s.Groups[*q.Participant]; !exists { // Citus keeps the commit records of a removed group.
			return newReply(session.IsConfirmed), nil
		}
		primary, _ := s.Primary(*q.Participant)
		q.Node = primary.ID
	}
	if !s.IsMember(q.Node, s.Nodes[q.Node].Group) {
		return proxy.BackendReply{}, errors.New("the node is no member of a group, or the group has no primary")
	}
	others, err := listOtherPrimaries(s, q)
	if err != nil {
		return proxy.BackendReply{}, err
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
		return newReply(session.IsUnsupported), nil
	}
	return answer, err
}

func newReply(answer session.Answer) proxy.BackendReply {
	return proxy.BackendReply{Answer: answer}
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
func answerAboutBackend(
	ctx context.Context, c *pgmanager.Commits, q proxy.BackendQuestion,
) (reply proxy.BackendReply, err error) {
	// Citus names a prepared transaction after the group and the process that coordinate it.
	prefix := fmt.Sprintf("citus_%d_%d_", q.Group, q.PID)
	switch q.Question {
	case session.AskActivity:
		state, err := c.ReadState(ctx)
		reply.Answer = session.IsCancellable
		if xid, isFound := state.AwaitingStandby[q.PID]; isFound {
			reply.Answer, reply.XID = session.AwaitsStandby, xid
		} else if xid, isFound := state.WritingWAL[q.PID]; isFound {
			reply.Answer, reply.XID = session.WritesWAL, xid
		}
		return reply, err
	case session.AskWarnings:
		hiding, err := c.ListHidingWarnings(ctx)
		if slices.Contains(hiding, q.PID) {
			return newReply(session.HidesWarnings), err
		}
		return newReply(session.ShowsWarnings), err
	case session.AskSecondPhase:
		reply.Answer = session.IsConfirmed
		reply.CommitRecords, err = c.ListNewestRecords(ctx, string(q.Database), prefix)
		return reply, err
	case session.AskReplicated, session.AskCompleted:
		return newReply(session.IsConfirmed), c.AwaitReplication(ctx, prefix, q.MayBeStandby)
	}
	return newReply(session.IsUnsupported), nil
}
