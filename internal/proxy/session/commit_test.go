package session

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"testing"
	"testing/synctest"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
)

func TestFailedSecondPhaseIsNoSuccess(t *testing.T) {
	complete := func(tag string) pgproto3.Message { return &pgproto3.CommandComplete{CommandTag: []byte(tag)} }
	type messages = []pgproto3.Message
	warning := &pgproto3.NoticeResponse{Routine: "FinishRemoteTransactionCommit"}
	begin, commit := complete("BEGIN"), complete("COMMIT")
	insert, ready := complete("INSERT 0 2"), &pgproto3.ReadyForQuery{TxStatus: 'I'}
	for name, c := range map[string]struct {
		passed, withheld    messages
		defaults, completed Answer
	}{
		"simple protocol":   {messages{warning}, messages{insert, ready}, ShowsWarnings, IsConfirmed},
		"extended protocol": {messages{insert, warning}, messages{ready}, ShowsWarnings, IsConfirmed},
		"error":             {messages{warning, &pgproto3.ErrorResponse{}, ready, insert}, nil, ShowsWarnings, NoAnswer},
		"hidden":            {messages{begin, insert}, messages{commit}, HidesWarnings, NoAnswer},
		"hidden, completed": {messages{insert, ready}, nil, HidesWarnings, IsConfirmed},
		"hidden, old agent": {messages{insert, ready}, nil, HidesWarnings, IsUnsupported},
		"hidden, a query":   {messages{complete("SELECT 1"), ready}, nil, HidesWarnings, NoAnswer},
		"no agent":          {messages{insert, ready}, nil, NoAnswer, NoAnswer},
	} {
		synctest.Test(t, func(t *testing.T) {
			var input, want, got bytes.Buffer
			require.NoError(t, wire.Write(io.MultiWriter(&input, &want), c.passed...))
			require.NoError(t, wire.Write(&input, c.withheld...))
			s := New(nil, "", "")
			s.toClient, s.fromServer = bufio.NewWriter(&got), bufio.NewReader(&input)
			s.interrupt = func() {}
			s.server = Server{Lifetime: t.Context(), HasWorkers: true}
			s.server.Agent = func(_ context.Context, q Question, _ uint32) Answer {
				return map[Question]Answer{AskWarnings: c.defaults, AskCompleted: c.completed}[q]
			}
			_ = s.forwardResponses(t.Context(), nil)
			require.NoError(t, s.toClient.Flush())
			require.Equal(t, want.Bytes(), got.Bytes(), name)
			require.Equal(t, c.withheld != nil, s.unknownOutcome != "", name)
		})
	}
}

func TestCancelLetsBriefCommitFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(nil, "", "")
		activities := []Answer{WritesWAL, AwaitsStandby, AwaitsStandby}
		s.server.Agent = func(context.Context, Question, uint32) Answer {
			activity := activities[0]
			activities = activities[1:]
			if len(activities) == 0 {
				s.progress.onReadyForQuery('I')
			}
			return activity
		}
		s.Cancel(t.Context(), nil, func(string, []byte) bool {
			t.Error("the request was forwarded")
			return false
		})
		require.False(t, s.hasEnded)
	})
}
