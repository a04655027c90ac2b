package session

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
)

func TestFailedSecondPhaseIsNoSuccess(t *testing.T) {
	complete := func(tag string) pgproto3.Message { return &pgproto3.CommandComplete{CommandTag: []byte(tag)} }
	type messages = []pgproto3.Message
	warning := &pgproto3.NoticeResponse{Routine: "FinishRemoteTransactionCommit"}
	abandoned := &pgproto3.NoticeResponse{
		Routine: "DefaultCitusNoticeReceiver",
		Message: "canceling wait for synchronous replication due to user request",
	}
	raised := &pgproto3.NoticeResponse{Routine: abandoned.Routine, Message: "the stock is low"}
	begin, commit := complete("BEGIN"), complete("COMMIT")
	insert, ready := complete("INSERT 0 2"), &pgproto3.ReadyForQuery{TxStatus: 'I'}
	for name, c := range map[string]struct {
		passed, withheld    messages
		defaults, completed Answer
	}{
		"simple protocol":   {messages{warning}, messages{insert, ready}, ShowsWarnings, IsConfirmed},
		"extended protocol": {messages{insert, warning}, messages{ready}, ShowsWarnings, IsConfirmed},
		"error": {
			messages{warning, &pgproto3.ErrorResponse{}, ready, insert}, nil, ShowsWarnings, NoAnswer,
		},
		"hidden":            {messages{begin, insert}, messages{commit}, HidesWarnings, NoAnswer},
		"hidden, completed": {messages{insert, ready}, nil, HidesWarnings, IsConfirmed},
		"hidden, old agent": {messages{insert, ready}, nil, HidesWarnings, IsUnsupported},
		"hidden, a query":   {nil, messages{complete("SELECT 1"), ready}, HidesWarnings, NoAnswer},
		"hidden, a portal":  {messages{&pgproto3.PortalSuspended{}}, messages{ready}, HidesWarnings, NoAnswer},
		"worker's wait":     {messages{abandoned}, messages{insert, ready}, ShowsWarnings, IsConfirmed},
		"worker's RAISE":    {messages{raised, insert, ready}, nil, ShowsWarnings, NoAnswer},
		"no agent":          {messages{insert, ready}, nil, NoAnswer, NoAnswer},
	} {
		synctest.Test(t, func(t *testing.T) {
			var input, want, got bytes.Buffer
			require.NoError(t, wire.Write(io.MultiWriter(&input, &want), c.passed...))
			require.NoError(t, wire.Write(&input, c.withheld...))
			s := New(nil, "", "")
			s.toClient, s.fromServer = bufio.NewWriter(&got), bufio.NewReader(&input)
			s.interrupt = func() {}
			lifetime, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			s.requestedAt = time.Now()
			s.server = Server{Lifetime: lifetime, HasWorkers: true}
			s.server.Agent = func(_ context.Context, q Question, _ uint32) Reply {
				return Reply{Answer: map[Question]Answer{AskWarnings: c.defaults, AskSecondPhase: c.completed}[q]}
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
		s.server.Agent = func(context.Context, Question, uint32) Reply {
			activity := activities[0]
			activities = activities[1:]
			if len(activities) == 0 {
				s.progress.onReadyForQuery('I')
			}
			return Reply{Answer: activity}
		}
		s.Cancel(t.Context(), nil, func(string, []byte, func()) {
			t.Error("the request was forwarded")
		})
		require.False(t, s.hasEnded)
	})
}

func TestCancelEndsSessionOnlyForOneWaitingCommit(t *testing.T) {
	for name, c := range map[string]struct {
		activity    Answer
		xidStep     int
		isForwarded bool
	}{
		"one commit": {AwaitsStandby, 0, false}, "many commits": {AwaitsStandby, 1, true},
		"a flush that hangs": {WritesWAL, 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, xid, isForwarded := New(nil, "", ""), 0, false
			s.interrupt = func() {}
			s.server.Agent = func(context.Context, Question, uint32) Reply {
				xid += c.xidStep
				return Reply{Answer: c.activity, XID: strconv.Itoa(xid)}
			}
			s.Cancel(t.Context(), nil, func(string, []byte, func()) { isForwarded = true })
			require.Equal(t, c.isForwarded, isForwarded, name)
			require.Equal(t, !c.isForwarded, s.hasEnded, name)
		})
	}
}

func TestCancelWaitsForSlowWriteOfWAL(t *testing.T) {
	for name, c := range map[string]struct {
		next        Answer
		lasts       time.Duration
		isForwarded bool
		hasEnded    bool
	}{
		"a bulk write":               {IsCancellable, time.Hour, true, false},
		"a commit without a standby": {AwaitsStandby, time.Hour, false, true},
		"a commit with a standby":    {AwaitsStandby, commitGrace / 2, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, flushedAt, isForwarded := New(nil, "", ""), time.Now().Add(2*time.Second), false
			s.interrupt = func() {}
			s.server.Agent = func(context.Context, Question, uint32) Reply {
				if time.Now().Before(flushedAt) {
					return Reply{Answer: WritesWAL}
				}
				if time.Since(flushedAt) > c.lasts {
					s.progress.onReadyForQuery('I')
				}
				return Reply{Answer: c.next}
			}
			s.Cancel(t.Context(), nil, func(string, []byte, func()) { isForwarded = true })
			require.False(t, time.Now().Before(flushedAt), name)
			require.Equal(t, c.isForwarded, isForwarded, name)
			require.Equal(t, c.hasEnded, s.hasEnded, name)
		})
	}
}

func TestSlowQueryWithHiddenWarningsNeedsConfirmation(t *testing.T) {
	for name, c := range map[string]struct {
		defaults, replicated Answer
		roleLasts, delay     time.Duration
		want                 string
	}{
		"warnings are shown": {ShowsWarnings, NoAnswer, time.Hour, 0, ""},
		"replicated":         {HidesWarnings, IsConfirmed, time.Hour, 0, ""},
		"standbys are away":  {HidesWarnings, NoAnswer, time.Hour, maxQueryDelay, detailUnconfirmed},
		"replaced":           {HidesWarnings, NoAnswer, 3 * time.Second, 3 * time.Second, detailUnconfirmed},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, began := New(nil, "", ""), time.Now()
			s.interrupt = func() {}
			lifetime, cancel := context.WithTimeout(t.Context(), c.roleLasts)
			defer cancel()
			s.server.Lifetime = lifetime
			s.server.Agent = func(_ context.Context, q Question, _ uint32) Reply {
				return Reply{Answer: map[Question]Answer{AskWarnings: c.defaults, AskReplicated: c.replicated}[q]}
			}
			var responses bytes.Buffer
			selected := &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}
			require.NoError(t, wire.Write(&responses, selected, &pgproto3.ReadyForQuery{TxStatus: 'I'}, selected))
			s.toClient, s.fromServer = bufio.NewWriter(io.Discard), bufio.NewReader(&responses)
			_ = s.forwardResponses(t.Context(), nil)
			require.Equal(t, c.want, s.unknownOutcome, name)
			require.Equal(t, c.delay, time.Since(began), name)
		})
	}
}

func TestDoubtLastsUntilLateCancelIsSettled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := New(nil, "", ""), time.Now()
		var confirmations int
		s.server.Lifetime = t.Context()
		s.server.Agent = func(_ context.Context, q Question, _ uint32) Reply {
			if q == AskActivity {
				return Reply{Answer: IsCancellable}
			}
			if time.Since(began) < 2*maxConfirmTime {
				return Reply{}
			}
			confirmations++
			return Reply{Answer: IsConfirmed}
		}
		var settle func()
		s.Cancel(t.Context(), nil, func(_ string, _ []byte, onSettled func()) { settle = onSettled })
		require.Equal(t, detailUnconfirmed, s.resolveDoubt(t.Context()), "the client has cancelled this request")

		s.update(func() { s.progress.onReadyForQuery('I') })
		s.update(func() { s.progress.onClientMessage('Q') })
		require.Empty(t, s.resolveDoubt(t.Context()), "a client that has not cancelled keeps waiting")

		s.update(func() { s.progress.onReadyForQuery('I') })
		settle()
		s.update(func() { s.progress.onClientMessage('Q') })
		s.confirmedForBuffer = nil
		require.Empty(t, s.resolveDoubt(t.Context()))
		require.Equal(t, 1, confirmations)
	})
}

func TestOnlyUnansweredRequestLeavesRemnant(t *testing.T) {
	for messages, want := range map[string]bool{"": false, "X": false, "Q": true, "QX": true, "PBEX": true} {
		s := New(nil, "", "")
		s.progress.onReadyForQuery('I')
		for _, messageType := range []byte(messages) {
			s.progress.onClientMessage(messageType)
		}
		require.Equal(t, want, s.Remnant() != nil, messages)
	}
}
