package proxy

import (
	"context"
	"net"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgserver"
)

func TestSessionsLogInToTheCandidateBeforeThePause(t *testing.T) {
	standby := pgserver.New(t, labLogin)
	l := startMoveLab(t, "CREATE TABLE numbers (n int)", standby.IP)
	standby.CloneOf(l.server)
	onStandby := standby.Session("postgres").PgConn()
	const spares = " FROM pg_stat_activity WHERE usename = 'app'"
	awaitSpares := func(count string) {
		standby.Eventually("there are "+count+" spare backends", func(context.Context) bool {
			return l.query(onStandby, "SELECT count(*)"+spares) == count
		})
	}
	kept, unlucky := l.connect("application_name=kept"), l.connect("application_name=unlucky")
	leaving := l.connect("")
	l.openSpares(standby)
	awaitSpares("3")
	l.must(leaving.Close(t.Context()))
	awaitSpares("2")
	l.target.Operation = "" // The switchover is rolled back.
	l.set(Primary, l.target)
	awaitSpares("0")

	l.openSpares(standby)
	pid := l.query(onStandby, "SELECT pid"+spares+" AND application_name = 'kept'")
	l.query(onStandby, "SELECT pg_terminate_backend(pid)"+spares+" AND application_name = 'unlucky'")
	awaitSpares("1")
	l.query(kept, "SET my.late = 1")
	l.park()
	l.stop(syscall.SIGINT)
	l.expect("the promotion", l.query(onStandby, "SELECT pg_promote()"), "t")
	l.server, l.target.Addr = standby, buildAddress(standby)
	l.completeOperation()
	l.set(Primary, l.target)

	const insert = "INSERT INTO numbers VALUES (1) RETURNING "
	l.expect("the spare backend", l.query(kept, insert+"pg_backend_pid() || current_setting('my.late')"), pid+"1")
	l.expect("the reported parameter", kept.ParameterStatus("in_hot_standby"), "off")
	l.expect("a session that lost its spare backend", l.query(unlucky, insert+"n"), "1")
}

func TestSpareBackendOnAnotherPrimaryIsNotUsed(t *testing.T) {
	other := pgserver.New(t, labLogin)
	l := startMoveLab(t, "", other.IP)
	other.CloneOf(l.server)
	l.expect("the promotion", l.query(other.Session("postgres").PgConn(), "SELECT pg_promote()"), "t")
	conn := l.connect("", "CREATE TABLE only_here ()")
	l.openSpares(other)
	l.park()
	l.switchOver()
	l.expect("the table", l.query(conn, "SELECT count(*) FROM only_here"), "0")
}

func TestDatabaseWithLoginTriggerKeepsNoSpareBackend(t *testing.T) {
	// The UPDATE also works before PostgreSQL 17, which introduced login triggers.
	l := startMoveLab(t, `CREATE FUNCTION f() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
		CREATE EVENT TRIGGER t ON sql_drop EXECUTE FUNCTION f(); UPDATE pg_event_trigger SET evtevent = 'login'`)
	l.connect("")
	l.openSpares(l.server)
	l.server.Eventually("only the session's own backend is left", func(context.Context) bool {
		return l.runAsSuperuser("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'") == "1"
	})
}

func buildAddress(s *pgserver.Server) string { return net.JoinHostPort(s.IP, strconv.Itoa(s.Port)) }

func (l *moveLab) openSpares(candidate *pgserver.Server) {
	l.beginOperation()
	_, err := l.proxy.Hold(l.t.Context(),
		HoldRequest{Action: OpenSpares, Operation: l.target.Operation, CandidateAddr: buildAddress(candidate)})
	l.must(err)
}

func TestPauseDoesNotProbeSessionsThatStayedIdle(t *testing.T) {
	l := startMoveLab(t, "")
	idle := l.connect("application_name=idle", "SET my.value = 1")
	woken := l.connect("application_name=woken", "SET my.value = 1")
	l.server.Eventually("both sessions count as idle", func(context.Context) bool {
		return len(l.proxy.listeners[0].holds.list(func(c *movableConn, _ targetKey) bool {
			return c.session.IdleFor() >= minIdleTime
		})) == 2
	})
	l.beginOperation()
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	result, err := l.proxy.Hold(expired, HoldRequest{Action: OpenSpares, Operation: l.target.Operation})
	require.NoError(t, err)
	require.Positive(t, result.Unfinished, "after a request without time")
	require.Zero(t, l.hold(OpenSpares).Unfinished, "after its repetition")
	l.query(woken, "SET my.value = 2")
	const lastActivity = "SELECT state_change FROM pg_stat_activity WHERE application_name = 'idle'"
	before := l.runAsSuperuser(lastActivity)
	l.park()
	l.expect("the idle session's last activity", l.runAsSuperuser(lastActivity), before)
	l.switchOver()
	l.expect("the idle session's value", l.query(idle, "SHOW my.value"), "1")
	l.expect("the value that was set after the state was read", l.query(woken, "SHOW my.value"), "2")
}
