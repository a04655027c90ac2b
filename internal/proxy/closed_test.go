package proxy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgserver"
)

// connectIdle opens sessions whose parameter my.number is their index, and waits until they count as idle.
func (l *moveLab) connectIdle(count int) (conns []*pgconn.PgConn) {
	for i := range count {
		conns = append(conns, l.connect("", fmt.Sprint("SET my.number = ", i)))
	}
	l.server.Eventually("all sessions count as idle", func(context.Context) bool {
		return len(l.proxy.listeners[0].holds.list(func(c *movableConn, _ targetKey) bool {
			return c.session.IdleFor() < minIdleTime
		})) == 0
	})
	return conns
}

// closeIdle begins an operation, and repeats its request to close the idle backends as the Raft leader does.
func (l *moveLab) closeIdle(candidate *pgserver.Server) {
	l.beginOperation()
	request := HoldRequest{Action: OpenSpares, Operation: l.target.Operation, ClosesIdle: true}
	if candidate != nil {
		request.CandidateAddr = buildAddress(candidate)
	}
	l.server.Eventually("the idle backends are closed", func(context.Context) bool {
		result, err := l.proxy.Hold(l.t.Context(), request)
		return err == nil && result.Unfinished == 0
	})
}

const countBackendsSQL = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"

func (l *moveLab) expectNumbers(conns []*pgconn.PgConn) {
	l.t.Helper()
	for i, conn := range conns {
		l.expect("the session's parameter", l.query(conn, "SHOW my.number"), fmt.Sprint(i))
	}
}

func TestIdleSessionsHaveNoBackendDuringTheShutdown(t *testing.T) {
	l, standby := startLabWithStandby(t, "")
	listening := l.connect("", "LISTEN events")
	conns := l.connectIdle(minIdleSessions)
	_, err := conns[1].Prepare(t.Context(), "kept", "SELECT 'prepared'", nil)
	require.NoError(t, err)
	l.connectIdle(0)
	l.closeIdle(standby)
	l.closeIdle(standby)
	l.expect("the backends beside that with an obstacle", l.runAsSuperuser(countBackendsSQL), "1")
	l.expect("a message before the pause", l.query(conns[0], "SET my.late = 1; SHOW my.number"), "0")
	l.must(conns[minIdleSessions-1].Close(t.Context()))
	require.Zero(t, l.park().Busy)
	held := l.queryLater(conns[2], "SHOW my.number")
	l.awaitHeldQuery()
	l.expect("the backends in the pause", l.runAsSuperuser(countBackendsSQL), "2")
	l.switchOverTo(standby)
	l.expect("a message during the pause", <-held, "2")
	l.awaitMoves()
	l.expect("the backends afterwards", l.runAsSuperuser(countBackendsSQL), fmt.Sprint(minIdleSessions-1))
	l.expectNumbers(conns[:minIdleSessions-1])
	l.expect("the late parameter", l.query(conns[0], "SHOW my.late"), "1")
	l.expect("the statement", describeResult(conns[1].ExecPrepared(t.Context(), "kept", nil, nil, nil).Read()),
		"prepared")
	l.expect("the session with an obstacle", l.query(listening, "SELECT 1"), notMoved+"it uses LISTEN")
}

func TestPauseDoesNoWorkForIdleSessions(t *testing.T) {
	l, standby := startLabWithStandby(t, "ALTER ROLE app SET log_statement = 'all'")
	primary := l.server
	conns := l.connectIdle(minIdleSessions)
	l.closeIdle(standby)
	l.expect("the backends that the shutdown must end", l.runAsSuperuser(countBackendsSQL), "0")
	const listPIDs = "SELECT array_agg(pid ORDER BY pid) FROM pg_stat_activity WHERE usename = 'app'"
	spares := l.query(standby.Session("postgres").PgConn(), listPIDs)
	count := func() map[string]int {
		const query = "LOG:  execute matriarch proxy"
		return map[string]int{"primary": l.countInLog(primary, query), "candidate": l.countInLog(standby, query)}
	}
	want := count()
	require.Positive(t, want["candidate"])
	require.Zero(t, l.park())
	require.Equal(t, want, count(), "the proxy's queries until the shutdown")
	l.switchOverTo(standby)
	l.awaitMoves()
	want["candidate"] += len(conns) // DISCARD PLANS
	require.Equal(t, want, count(), "the proxy's queries until all sessions have moved")
	l.expect("the backends, which have needed no login", l.runAsSuperuser(listPIDs), spares)
	l.expectNumbers(conns)
}

func TestRollbackRestoresClosedSessions(t *testing.T) {
	l, standby := startLabWithStandby(t, "")
	conns := l.connectIdle(minIdleSessions)
	l.closeIdle(standby)
	l.runAsSuperuser("ALTER ROLE app CONNECTION LIMIT 0") // Other clients have taken the connections.
	l.park()
	held := l.queryLater(conns[1], "SHOW my.number")
	l.awaitHeldQuery()
	l.rollBack()
	l.freeConnectionsAfterRefusal()
	l.expect("the held query", <-held, "1")
	l.server.Eventually("each session has a backend again", func(context.Context) bool {
		return l.runAsSuperuser(countBackendsSQL) == fmt.Sprint(minIdleSessions)
	})
	l.expectNumbers(conns)
	l.awaitSpares(standby, 0)
}

func (l *moveLab) freeConnectionsAfterRefusal() {
	l.server.Eventually("a login is refused", func(context.Context) bool {
		serverLog, _ := os.ReadFile(filepath.Join(l.server.Dir, "log"))
		return strings.Contains(string(serverLog), "too many connections")
	})
	l.runAsSuperuser("ALTER ROLE app CONNECTION LIMIT -1")
}

func TestMoveWaitsForAFreeConnection(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("", "SET my.number = 1")
	l.runAsSuperuser("ALTER ROLE app CONNECTION LIMIT 0") // Other clients take the connections after the restart.
	l.park()
	l.switchOver()
	l.freeConnectionsAfterRefusal()
	l.expect("the session's parameter", l.query(conn, "SHOW my.number"), "1")
}

func TestClosedSessionsEndAfterACrashThatTheProxyHasMissed(t *testing.T) {
	l, standby := startLabWithStandby(t, "")
	conns := l.connectIdle(minIdleSessions)
	l.closeIdle(standby)
	const ended = "SQLSTATE 57P01: The session was idle before a switchover or restart, and could not be restored: " +
		"its server has been restarted"
	l.server.Kill()
	l.server.Start()
	l.expect("a query on the restarted primary", l.query(conns[0], "SELECT 1"), ended)
	l.server.Kill()
	l.server.Must("/usr/bin/touch", filepath.Join(l.server.Data(), "standby.signal"))
	l.server.Start()
	l.expect("a query on the demoted primary", l.query(conns[1], "SELECT 1"), ended)
}

func TestSessionsThatCouldNotReturnKeepTheirBackends(t *testing.T) {
	standby := pgserver.New(t, labLogin)
	l := startMoveLab(t, "", standby.IP)
	kept := map[string]*pgconn.PgConn{
		"a state that a standby rejects": l.connect("", "SET default_transaction_isolation = serializable"),
	}
	for i, change := range []string{"PASSWORD 'new'", "VALID UNTIL '2001-01-01'", "NOLOGIN", "SET work_mem = 100"} {
		l.runAsSuperuser(fmt.Sprintf("CREATE ROLE r%d LOGIN PASSWORD 'secret'", i))
		kept[change] = l.connect(fmt.Sprint("user=r", i))
		l.runAsSuperuser(fmt.Sprintf("ALTER ROLE r%d %s", i, change))
	}
	standby.CloneOf(l.server)
	l.connectIdle(minIdleSessions)
	l.closeIdle(standby)
	l.awaitSpares(standby, minIdleSessions+1)
	l.expect("the backends of the role app", l.runAsSuperuser(countBackendsSQL), "1")
	require.Zero(t, l.prepareWithoutTime(standby).Unfinished, "after each step has succeeded or failed")
	l.rollBack()
	for name, conn := range kept {
		l.expect(name, l.query(conn, "SELECT pg_backend_pid()"), fmt.Sprint(conn.PID()))
	}
}

func TestIdleSessionsKeepTheirBackendsWithoutACandidate(t *testing.T) {
	l := startMoveLab(t, "")
	l.connectIdle(minIdleSessions)
	l.closeIdle(nil)
	l.expect("the backends", l.runAsSuperuser(countBackendsSQL), fmt.Sprint(minIdleSessions))
}

func TestFailoverEndsClosedSessions(t *testing.T) {
	for name, isPaused := range map[string]bool{"before the pause": false, "during the pause": true} {
		t.Run(name, func(t *testing.T) {
			l, standby := startLabWithStandby(t, "")
			conns := l.connectIdle(minIdleSessions)
			l.closeIdle(standby)
			if isPaused {
				l.park()
			}
			l.restart(syscall.SIGQUIT)
			l.target.PromotedBy = ""
			l.set(Primary, l.target)
			l.expect("the next query", l.query(conns[0], "SELECT 1"), "SQLSTATE 57P01")
		})
	}
}

func TestFewIdleSessionsKeepTheirBackends(t *testing.T) {
	l, standby := startLabWithStandby(t, "")
	l.connectIdle(2)
	l.closeIdle(standby)
	l.expect("the backends", l.runAsSuperuser(countBackendsSQL), "2")
}
