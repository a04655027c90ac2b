package daemon

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/session"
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

// partitionedAgent never reaches the node "away".
type partitionedAgent struct{ Agent }

func (partitionedAgent) AskAboutBackend(ctx context.Context, q proxy.BackendQuestion) (proxy.BackendReply, error) {
	if q.Node == "away" {
		<-ctx.Done()
	}
	return proxy.BackendReply{Answer: session.IsCancellable}, ctx.Err()
}

func TestUnreachableNodeLeavesRoomForOtherQuestions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		agentSide, proxySide := net.Pipe()
		supervisor, s := &Supervisor{agent: partitionedAgent{}}, &server{}
		go newLink(agentSide).serve(t.Context(), supervisor.buildHandlers(&process{}))
		s.agent.Store(newLink(proxySide))
		go s.agent.Load().serve(t.Context(), nil)
		ask := func(node fsm.NodeID, timeout time.Duration) session.Answer {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return s.AskAboutBackend(ctx, proxy.BackendQuestion{Question: session.AskActivity, Node: node}).Answer
		}
		for range maxQuestions {
			go ask("away", time.Minute)
			synctest.Wait()
		}
		require.Equal(t, session.IsCancellable, ask("healthy", time.Second))

		// The agent gives up with each caller, so the slots of the unreachable node become free.
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := s.slots.Acquire(ctx, "activity node away", maxQuestionsPerNode)
		require.NoError(t, err)
	})
}

// questionRecorder passes on the questions that it gets.
type questionRecorder struct {
	Agent
	questions chan proxy.BackendQuestion
}

func (r questionRecorder) AskAboutBackend(_ context.Context, q proxy.BackendQuestion) (proxy.BackendReply, error) {
	r.questions <- q
	return proxy.BackendReply{}, nil
}

func TestFailedLoginsRequestOneProbeASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		agentSide, proxySide := net.Pipe()
		recorder, s := questionRecorder{questions: make(chan proxy.BackendQuestion, 100)}, &server{}
		go newLink(agentSide).serve(t.Context(), (&Supervisor{agent: recorder}).buildHandlers(&process{}))
		s.agent.Store(newLink(proxySide))
		go s.agent.Load().serve(t.Context(), nil)
		for range 10 {
			s.requestProbe("n1", "app")
			time.Sleep(300 * time.Millisecond)
		}
		time.Sleep(time.Second)
		require.Len(t, recorder.questions, 3)

		s.requestProbe("n1", "")
		s.requestProbe("n1", "app")
		time.Sleep(2 * time.Second)
		require.Len(t, recorder.questions, 5, "a statement's error has displaced a failed login")
		q := <-recorder.questions
		require.Equal(t, session.AskForProbe, q.Question)
		require.Equal(t, "app", string(q.Database))
	})
}
