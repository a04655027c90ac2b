package proxy

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgserver"
)

func TestSessionsLogInToTheCandidateBeforeThePause(t *testing.T) {
	l, standby := startLabWithStandby(t, "CREATE TABLE numbers (n int)")
	onStandby := standby.Session("postgres").PgConn()
	const spares = " FROM pg_stat_activity WHERE usename = 'app'"
	kept, unlucky := l.connect("application_name=kept"), l.connect("application_name=unlucky")
	leaving := l.connect("")
	l.openSpares(standby)
	l.awaitSpares(standby, 3)
	l.must(leaving.Close(t.Context()))
	l.awaitSpares(standby, 2)
	l.rollBack()
	l.awaitSpares(standby, 0)

	l.openSpares(standby)
	pid := l.query(onStandby, "SELECT pid"+spares+" AND application_name = 'kept'")
	l.query(onStandby, "SELECT pg_terminate_backend(pid)"+spares+" AND application_name = 'unlucky'")
	l.awaitSpares(standby, 1)
	l.query(kept, "SET my.late = 1")
	l.park()
	l.switchOverTo(standby)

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

func TestSpareBackendGetsWhatHasChangedSinceItsRestore(t *testing.T) {
	l, standby := startLabWithStandby(t, "")
	prepare := func(conn *pgconn.PgConn, name, sql string) {
		_, err := conn.Prepare(t.Context(), name, sql, nil)
		l.must(err)
	}
	execute := func(conn *pgconn.PgConn, name string) string {
		return describeResult(conn.ExecPrepared(t.Context(), name, nil, nil, nil).Read())
	}
	conns := map[string]*pgconn.PgConn{}
	for _, name := range []string{"unchanged", "new_unnamed", "no_unnamed", "reset"} {
		conns[name] = l.connect("application_name="+name, "SET work_mem = 100")
		prepare(conns[name], "named", "SELECT 'named'")
		prepare(conns[name], "", "SELECT 'first'")
	}
	l.connectIdle(0)
	l.openSpares(standby)
	const listPIDs = "SELECT array_agg(pid ORDER BY pid) FROM pg_stat_activity WHERE usename = 'app'"
	spares := l.query(standby.Session("postgres").PgConn(), listPIDs)
	prepare(conns["new_unnamed"], "", "SELECT 'second'")
	l.query(conns["no_unnamed"], "SELECT 1")
	l.query(conns["reset"], "RESET work_mem; DEALLOCATE named")
	isPreparedEarlySQL := l.buildPreparedEarlySQL()
	l.park()
	l.switchOverTo(standby)
	l.expect("the unchanged unnamed statement", execute(conns["unchanged"], ""), "first")
	l.expect("the replaced unnamed statement", execute(conns["new_unnamed"], ""), "second")
	l.expect("the dropped unnamed statement", execute(conns["no_unnamed"], ""), "SQLSTATE 26000")
	l.expect("the dropped named statement", execute(conns["reset"], "named"), "SQLSTATE 26000")
	l.expect("the reset parameter", l.query(conns["reset"], "SELECT current_setting('work_mem') = '100kB'"), "f")
	l.expect("the named statement", execute(conns["new_unnamed"], "named"), "named")
	l.expect("whether it was prepared before the pause", l.query(conns["new_unnamed"], isPreparedEarlySQL), "t")
	l.expect("the backends", l.runAsSuperuser(listPIDs), spares)
}

// buildPreparedEarlySQL returns a query that shows whether a session's statements were prepared before now.
func (l *moveLab) buildPreparedEarlySQL() string {
	return "SELECT max(prepare_time) < '" + l.runAsSuperuser("SELECT now()") + "' FROM pg_prepared_statements"
}

func startLabWithStandby(t *testing.T, setup string) (*moveLab, *pgserver.Server) {
	standby := pgserver.New(t, labLogin)
	l := startMoveLab(t, setup, standby.IP)
	standby.CloneOf(l.server)
	return l, standby
}

// switchOverTo completes the operation that park has begun by promoting a standby.
func (l *moveLab) switchOverTo(standby *pgserver.Server) {
	l.stop(syscall.SIGINT)
	l.server, l.target.Addr = standby, buildAddress(standby)
	l.expect("the promotion", l.runAsSuperuser("SELECT pg_promote()"), "t")
	l.completeOperation()
	l.set(Primary, l.target)
}

func (l *moveLab) rollBack() {
	l.target.Operation = ""
	l.set(Primary, l.target)
}

func (l *moveLab) awaitSpares(standby *pgserver.Server, count int) {
	conn := standby.Session("postgres").PgConn()
	standby.Eventually(fmt.Sprintf("there are %d spare backends", count), func(context.Context) bool {
		return l.query(conn, countBackendsSQL) == strconv.Itoa(count)
	})
}

// prepareWithoutTime sends a request that can only count the steps that are left.
func (l *moveLab) prepareWithoutTime(candidate *pgserver.Server) HoldResult {
	expired, cancel := context.WithCancel(l.t.Context())
	cancel()
	result, err := l.proxy.Hold(expired, HoldRequest{
		Action: OpenSpares, Operation: l.target.Operation, CandidateAddr: buildAddress(candidate), ClosesIdle: true,
	})
	l.must(err)
	return result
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
	require.True(t, result.HasUnread, "for a Raft leader of release 0.3.0")
	require.Zero(t, l.hold(OpenSpares), "after its repetition")
	result, err = l.proxy.Hold(expired, HoldRequest{Action: OpenSpares, Operation: l.target.Operation})
	require.NoError(t, err)
	require.Zero(t, result, "after a request without time, and without work")
	l.query(woken, "SET my.value = 2")
	const lastActivity = "SELECT state_change FROM pg_stat_activity WHERE application_name = 'idle'"
	before := l.runAsSuperuser(lastActivity)
	l.park()
	l.expect("the idle session's last activity", l.runAsSuperuser(lastActivity), before)
	l.switchOver()
	l.expect("the idle session's value", l.query(idle, "SHOW my.value"), "1")
	l.expect("the value that was set after the state was read", l.query(woken, "SHOW my.value"), "2")
}

// countInLog counts the occurrences of a text in a server's log.
func (l *moveLab) countInLog(s *pgserver.Server, text string) int {
	log, err := os.ReadFile(filepath.Join(s.Dir, "log"))
	l.must(err)
	return strings.Count(string(log), text)
}

func TestPauseOnlyComparesTheStateOfASessionInUse(t *testing.T) {
	l, standby := startLabWithStandby(t, "ALTER ROLE app SET log_statement = 'all'")
	conn := l.connect("")
	for i := range 3 {
		_, err := conn.Prepare(t.Context(), fmt.Sprint("s", i), "SELECT current_setting('my.value')", nil)
		l.must(err)
	}
	l.query(conn, "SET my.value = 1")
	l.openSpares(standby)
	l.expect("a query after the first read", l.query(conn, "SELECT 1"), "1")
	isPreparedEarlySQL := l.buildPreparedEarlySQL()
	count := func() map[string]int {
		return map[string]int{
			"reads of the state":   l.countInLog(l.server, "pg_listening_channels"),
			"waits for locks":      l.countInLog(l.server, "'lock_timeout'"),
			"queries on the spare": l.countInLog(standby, "set_config"),
		}
	}
	want := count()
	want["reads of the state"]++
	want["waits for locks"]++ // Only the definitions are read with a timeout, and no statement is described.
	l.park()
	require.Equal(t, want, count())
	l.switchOverTo(standby)
	l.expect("the statement", describeResult(conn.ExecPrepared(t.Context(), "s2", nil, nil, nil).Read()), "1")
	l.expect("whether it was prepared before the pause", l.query(conn, isPreparedEarlySQL), "t")
	require.Equal(t, want["queries on the spare"], l.countInLog(standby, "set_config"))
}

func TestPauseFindsWhatHasChangedInASessionInUse(t *testing.T) {
	l, standby := startLabWithStandby(t, "CREATE FUNCTION f() RETURNS text RETURN set_config('my.value', '2', false)")
	retyped, changed, listening := l.connect(""), l.connect("", "SET my.value = 1"), l.connect("")
	const sql = "SELECT pg_typeof($1)::text"
	_, err := retyped.Prepare(t.Context(), "s", sql, []uint32{pgtype.Int4OID})
	l.must(err)
	l.openSpares(standby)
	l.must(retyped.Deallocate(t.Context(), "s"))
	_, err = retyped.Prepare(t.Context(), "s", sql, []uint32{pgtype.Int8OID})
	l.must(err)
	l.query(changed, "SELECT f()")
	l.query(listening, "LISTEN events")
	l.park()
	l.switchOverTo(standby)
	l.expect("the type of the replaced statement",
		describeResult(retyped.ExecPrepared(t.Context(), "s", [][]byte{nil}, nil, nil).Read()), "bigint")
	l.expect("the parameter that a function has set", l.query(changed, "SHOW my.value"), "2")
	l.expect("the session with a new obstacle", l.query(listening, "SELECT 1"), notMoved+"it uses LISTEN")
}
