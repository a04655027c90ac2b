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
func (l *moveLab) closeIdle() {
	l.beginOperation()
	request := HoldRequest{Action: OpenSpares, Operation: l.target.Operation, ClosesIdle: true}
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
	l := startMoveLab(t, "")
	listening := l.connect("", "LISTEN events")
	conns := l.connectIdle(minIdleSessions)
	_, err := conns[1].Prepare(t.Context(), "kept", "SELECT 'prepared'", nil)
	require.NoError(t, err)
	l.connectIdle(0)
	l.closeIdle()
	l.closeIdle()
	l.expect("the backends beside that with an obstacle", l.runAsSuperuser(countBackendsSQL), "1")
	l.expect("a message before the pause", l.query(conns[0], "SET my.late = 1; SHOW my.number"), "0")
	l.must(conns[minIdleSessions-1].Close(t.Context()))
	require.Zero(t, l.park().Busy)
	held := l.queryLater(conns[2], "SHOW my.number")
	l.awaitHeldQuery()
	l.expect("the backends in the pause", l.runAsSuperuser(countBackendsSQL), "2")
	l.switchOver()
	l.expect("a message during the pause", <-held, "2")
	l.awaitMoves()
	l.expect("the backends afterwards", l.runAsSuperuser(countBackendsSQL), fmt.Sprint(minIdleSessions-1))
	l.expectNumbers(conns[:minIdleSessions-1])
	l.expect("the late parameter", l.query(conns[0], "SHOW my.late"), "1")
	l.expect("the statement", describeResult(conns[1].ExecPrepared(t.Context(), "kept", nil, nil, nil).Read()),
		"prepared")
	l.expect("the session with an obstacle", l.query(listening, "SELECT 1"), notMoved+"it uses LISTEN")
}

func TestRollbackRestoresClosedSessions(t *testing.T) {
	l := startMoveLab(t, "")
	conns := l.connectIdle(minIdleSessions)
	l.closeIdle()
	l.runAsSuperuser("ALTER ROLE app CONNECTION LIMIT 0") // Other clients have taken the connections.
	l.park()
	held := l.queryLater(conns[1], "SHOW my.number")
	l.awaitHeldQuery()
	l.target.Operation = ""
	l.set(Primary, l.target)
	l.server.Eventually("a login is refused", func(context.Context) bool {
		serverLog, _ := os.ReadFile(filepath.Join(l.server.Dir, "log"))
		return strings.Contains(string(serverLog), "too many connections")
	})
	l.runAsSuperuser("ALTER ROLE app CONNECTION LIMIT -1")
	l.expect("the held query", <-held, "1")
	l.server.Eventually("each session has a backend again", func(context.Context) bool {
		return l.runAsSuperuser(countBackendsSQL) == fmt.Sprint(minIdleSessions)
	})
	l.expectNumbers(conns)
}

func TestFailoverEndsClosedSessions(t *testing.T) {
	for name, isPaused := range map[string]bool{"before the pause": false, "during the pause": true} {
		t.Run(name, func(t *testing.T) {
			l := startMoveLab(t, "")
			conns := l.connectIdle(minIdleSessions)
			l.closeIdle()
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
	l := startMoveLab(t, "")
	l.connectIdle(2)
	l.closeIdle()
	l.expect("the backends", l.runAsSuperuser(countBackendsSQL), "2")
}
