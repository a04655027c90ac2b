package proxy

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/proxy/session"
)

const (
	unknownOutcome = "SQLSTATE 08007"
	commitLabSetup = `CREATE TABLE orders (k text PRIMARY KEY); CREATE ROLE legacy LOGIN PASSWORD 'secret';
		CREATE ROLE quiet LOGIN PASSWORD 'secret'; ALTER ROLE quiet SET client_min_messages = error;
		CREATE PROCEDURE put(k text, level text DEFAULT NULL) LANGUAGE plpgsql AS $$ BEGIN
			PERFORM set_config('client_min' || '_messages', level, true) WHERE level IS NOT NULL;
			INSERT INTO orders VALUES (k); COMMIT; END $$`
)

// AskAboutBackend plays the agent. The lab has no standby, so commits are replicated exactly if they need none.
func (l *moveLab) AskAboutBackend(ctx context.Context, q BackendQuestion) BackendReply {
	return BackendReply{Answer: l.answer(ctx, q)}
}

func (l *moveLab) answer(ctx context.Context, q BackendQuestion) session.Answer {
	l.questions.Add(1)
	if fault := l.agentFault.Load(); fault != nil {
		return *fault
	}
	answer := "'confirmed' WHERE current_setting('synchronous_standby_names') = ''"
	switch q.Question {
	case session.AskActivity:
		answer = fmt.Sprintf(`CASE WHEN NOT %t AND EXISTS (SELECT FROM pg_stat_get_activity(%d)
			WHERE wait_event = 'SyncRep') THEN 'awaits_standby' ELSE 'cancellable' END`, l.missesCommits.Load(), q.PID)
	case session.AskWarnings:
		answer = fmt.Sprintf(`CASE usename WHEN 'quiet' THEN 'hides_warnings' ELSE 'shows_warnings' END
			FROM pg_stat_activity WHERE pid = %d`, q.PID)
	}
	var result string
	if conn, err := l.server.Connect(ctx, "postgres"); err == nil {
		defer conn.Close(ctx)
		_ = conn.QueryRow(ctx, "SELECT "+answer).Scan(&result)
	}
	return session.Answer(result)
}

// requireStandby sets synchronous_standby_names, and waits until commits behave accordingly.
func (l *moveLab) requireStandby(names string) {
	l.runAsSuperuser("ALTER SYSTEM SET synchronous_standby_names = '" + names + "'")
	l.runAsSuperuser("SELECT pg_reload_conf()")
	l.server.Eventually("the setting applies", func(context.Context) bool {
		return l.runAsSuperuser("SHOW synchronous_standby_names") == names
	})
	l.runAsSuperuser("CHECKPOINT") // The checkpointer tells the backends whether to wait.
}

func (l *moveLab) isWaiting(conn *pgconn.PgConn) bool {
	return l.runAsSuperuser(fmt.Sprintf("SELECT wait_event FROM pg_stat_get_activity(%d)", conn.PID())) == "SyncRep"
}

// beginCommit returns once the statement waits for a standby.
func (l *moveLab) beginCommit(conn *pgconn.PgConn, sql string) <-chan string {
	result := l.queryLater(conn, sql)
	l.server.Eventually("the commit waits", func(context.Context) bool { return l.isWaiting(conn) })
	return result
}

// sendPlainCancel returns when the proxy has handled the request.
func (l *moveLab) sendPlainCancel(conn *pgconn.PgConn) {
	packet, _ := (&pgproto3.CancelRequest{ProcessID: conn.PID(), SecretKey: conn.SecretKey()}).Encode(nil)
	c := dial(l.t, l.proxy, 0)
	c.send(packet).waitClosed()
}

func TestCancelLeavesWaitingCommitInvisible(t *testing.T) {
	l := startMoveLab(t, commitLabSetup)
	l.requireStandby("absent")
	for i, c := range []struct {
		options string
		fault   *session.Answer
	}{
		{"", nil},
		{"user=quiet sslmode=disable", nil},
		{"user=legacy", nil},
		{"", new(session.NoAnswer)},
		{"", new(session.IsUnsupported)},
	} {
		l.agentFault.Store(c.fault)
		conn := l.connect(c.options)
		const sleep = "SELECT pg_sleep(100)"
		result := l.queryLater(conn, sleep)
		l.awaitActive(sleep)
		l.must(conn.CancelRequest(t.Context()))
		l.expect("an ordinary query", <-result, "SQLSTATE 57014")

		result = l.beginCommit(conn, fmt.Sprintf("INSERT INTO orders VALUES (%d)", i))
		l.sendPlainCancel(conn)
		l.expect("a commit", <-result, unknownOutcome)
		l.sendPlainCancel(conn)
		require.True(t, l.isWaiting(conn), "a second request has ended the wait in case %d", i)
	}
	l.expect("visible rows", l.runAsSuperuser("SELECT count(*) FROM orders"), "0")
}

func TestCancelAfterDisconnectOrInModePassLeavesCommitWaiting(t *testing.T) {
	l := startMoveLab(t, commitLabSetup)
	l.requireStandby("absent")
	conn := l.connect("")
	l.beginCommit(conn, "INSERT INTO orders VALUES ('closed')")
	l.agentFault.Store(new(session.NoAnswer))
	l.must(conn.Conn().(interface{ NetConn() net.Conn }).NetConn().Close())
	eventually(t, "the session has ended", func() bool { return len(l.proxy.ListSessions().Sessions) == 0 })
	l.sendPlainCancel(conn)
	require.True(t, l.isWaiting(conn))
	l.proxy.listeners[0].cancellable.Clear() // The request then looks like one for another node's session.
	l.sendPlainCancel(conn)
	require.True(t, l.isWaiting(conn))

	l.agentFault.Store(nil)
	l.certificates.Store(nil)
	conn = l.connect("")
	result := l.beginCommit(conn, "INSERT INTO orders VALUES ('passed')")
	l.sendPlainCancel(conn)
	require.True(t, l.isWaiting(conn))
	l.requireStandby("")
	l.expect("the commit", <-result, "INSERT 0 1")
}

func TestInterruptedCommitIsNoSuccess(t *testing.T) {
	l := startMoveLab(t, commitLabSetup)
	l.requireStandby("absent")
	l.missesCommits.Store(true)
	results := map[string]<-chan string{}

	simple, extended := l.connect("user=quiet"), l.connect("user=quiet")
	results["cancel"] = l.beginCommit(simple, "INSERT INTO orders VALUES ('simple') RETURNING k")
	l.sendPlainCancel(simple)
	result := make(chan string, 1)
	go func() {
		const sql = "INSERT INTO orders VALUES ('extended') RETURNING k"
		result <- describeResult(extended.ExecParams(t.Context(), sql, nil, nil, nil, nil).Read())
	}()
	l.server.Eventually("the commit waits", func(context.Context) bool { return l.isWaiting(extended) })
	l.sendPlainCancel(extended)
	results["cancel in the extended protocol"] = result

	for name, result := range results {
		l.expect(name, <-result, unknownOutcome)
	}
}

func TestCommitInterruptedByTimeoutWaitsForStandby(t *testing.T) {
	l := startMoveLab(t, commitLabSetup)
	l.requireStandby("absent")
	l.expect("a slow block that only reads", l.query(l.connect(""), "DO $$ BEGIN PERFORM pg_sleep(0.2); END $$"), "DO")
	const timeout = "SET statement_timeout = '1s'"
	for name, conn := range map[string]*pgconn.PgConn{
		"default": l.connect("", timeout),
		"role":    l.connect("user=quiet", timeout),
		"startup": l.connect("options='-c client_min_messages=error'", timeout),
		"SET":     l.connect("", timeout, "SET client_min_messages = error"),
	} {
		l.requireStandby("absent")
		before := l.questions.Load()
		result := l.beginCommit(conn, "CALL put('"+name+"')")
		eventually(t, "the proxy asks repeatedly", func() bool { return l.questions.Load() > before+2 })
		require.Empty(t, result, name)
		l.requireStandby("")
		l.expect(name, <-result, "CALL")
	}
}

func TestQueryIsCancelledWhileAllConnectionsAreInUse(t *testing.T) {
	l := startMoveLab(t, commitLabSetup)
	conn := l.connect("")
	const sleep = "SELECT pg_sleep(100)"
	result := l.queryLater(conn, sleep)
	l.awaitActive(sleep)
	var err error
	for err == nil {
		_, err = l.tryConnect("")
	}
	require.ErrorContains(t, err, "53300")
	l.sendPlainCancel(conn)
	l.expect("the query", <-result, "SQLSTATE 57014")

	l.agentFault.Store(new(session.NoAnswer))
	result = l.queryLater(conn, sleep)
	l.awaitActive(sleep)
	l.sendPlainCancel(conn)
	l.expect("a query that nobody can look at", <-result, unknownOutcome)
}

// recordSource answers for a coordinator with the given commit records, and for groups of which only 1 is reachable.
type recordSource struct {
	Source
	records map[fsm.GroupID]string
	isDown  bool // Group 1 is unreachable too.
}

func (s *recordSource) AskAboutBackend(_ context.Context, q BackendQuestion) BackendReply {
	if q.Participant != nil && (*q.Participant != 1 || s.isDown) {
		return BackendReply{}
	}
	return BackendReply{Answer: session.IsConfirmed, CommitRecords: s.records}
}

func TestOnlyGroupsWithNewCommitRecordsAreAsked(t *testing.T) {
	source := &recordSource{}
	agent := newAgent(source, Target{}, "app")
	ask := func() session.Answer { return agent(t.Context(), session.AskSecondPhase, 1).Answer }
	require.Equal(t, session.IsConfirmed, ask(), "no two-phase commit")
	source.records = map[fsm.GroupID]string{1: "first"}
	require.Equal(t, session.IsConfirmed, ask(), "a healthy group")
	source.isDown = true
	require.Equal(t, session.IsConfirmed, ask(), "a record that was confirmed before")
	source.records = map[fsm.GroupID]string{1: "second"}
	require.Equal(t, session.NoAnswer, ask(), "a new record")
	require.Equal(t, session.NoAnswer, ask(), "the same record again")
}

func TestReplicatedCommitKeepsItsSession(t *testing.T) {
	l := startMoveLab(t, commitLabSetup)
	conn := l.connect("", "SET client_min_messages = error")
	l.expect("a procedure", l.query(conn, "CALL put('quiet')"), "CALL")

	const sql = "DO $$ BEGIN PERFORM pg_sleep(100); EXCEPTION WHEN query_canceled THEN END $$"
	conn = l.connect("")
	result := l.queryLater(conn, sql)
	l.server.Eventually("the block sleeps", func(context.Context) bool {
		return l.runAsSuperuser("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
	})
	l.sendPlainCancel(conn)
	l.expect("a success after a cancel request", <-result, "DO")

	before := l.questions.Load()
	l.sendPlainCancel(conn)
	l.expect("the next query", l.query(conn, "SELECT 1"), "1")
	require.Equal(t, before, l.questions.Load(), "an idle session and a query need no agent")
}
