package proxy

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
)

const stateSchema = `CREATE ROLE other ROLE app; CREATE ROLE trusted LOGIN;
CREATE TABLE documents AS SELECT unnest('{a,b,b}'::text[]) AS tenant;
ALTER TABLE documents ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON documents USING (tenant = current_setting('app.tenant', true));
CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', t, false)$$;
CREATE FUNCTION take_lock() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(7)';
CREATE TABLE log (id int GENERATED ALWAYS AS IDENTITY, note text); GRANT ALL ON log_id_seq TO app;
CREATE ROLE delegate LOGIN PASSWORD 'secret' IN ROLE postgres; ALTER ROLE delegate SET role = postgres;
CREATE EXTENSION dblink;
CREATE FUNCTION run(q text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE q; RETURN 1; END -- €';
CREATE FUNCTION set_region(r text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SET app.region = ' || r; END$$;
CREATE FUNCTION set_shift() RETURNS text RETURN set_config('app.shift', 'night', false);
CREATE FUNCTION set_locally(n text) RETURNS text RETURN set_config(n, '1', true);
CREATE FUNCTION context(n text) RETURNS text RETURN nullif(current_setting(n, true), '');
CREATE TABLE guarded AS TABLE documents; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON guarded USING (tenant = coalesce(context('app.in_helper'), tenant));
CREATE VIEW reader AS SELECT current_setting('app.in_view', true); ALTER ROLE app SET app.of_role = a;
CREATE VIEW writer AS SELECT set_config('app.by_view', 'v', false);
CREATE DOMAIN setter AS text DEFAULT set_config('app.by_domain', 'o', false);
CREATE TABLE setters (a text DEFAULT set_config('app.by_default', 'd', false), b setter,
	CHECK (set_config('app.by_check', 'c', false) > ''));
CREATE TRIGGER t BEFORE INSERT ON setters FOR EACH ROW WHEN (set_config('app.by_trigger', 't', false) = '')
	EXECUTE FUNCTION suppress_redundant_updates_trigger();
CREATE FUNCTION echo(x text = set_config('app.by_argument', 'a', false)) RETURNS text RETURN x;
CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN SET app.by_event = e; END';
CREATE EVENT TRIGGER e ON ddl_command_end EXECUTE FUNCTION on_ddl();`

const unknownName = notMoved + "it may have set a parameter whose name is unknown"

// stateCases has the statements that give a session its state, separated by " | ", and a query for after the move.
var stateCases = []struct{ options, before, after, want string }{
	{"channel_binding=require", "SET work_mem = '7MB'", "SHOW work_mem", "7MB"},
	{"sslmode=disable", "SET search_path = a, \"B c\"", "SHOW search_path", `a, "B c"`},
	{"sslnegotiation=direct", "SET ROLE other", "SELECT session_user || current_user", "appother"},
	{"max_protocol_version=3.2", "SET TIME ZONE 'Asia/Tokyo'", "SHOW timezone", "Asia/Tokyo"},
	{"user=trusted", "SET default_transaction_read_only = on", "SHOW transaction_read_only", "on"},
	{
		"user=postgres", "SET log_statement = ddl | SET SESSION AUTHORIZATION app | SET ROLE other",
		"SELECT session_user || current_user || current_setting('log_statement')", "appotherddl",
	},
	{"options=-cwork_mem=5MB", "SET work_mem = '9MB'", "RESET work_mem; SHOW work_mem", "5MB"},
	{"", "SET client_encoding = latin1 | SET my.name = '\xe4'", "SHOW my.name", "\xe4"},
	{"", "SET my.empty = ''", "SELECT current_setting('my.empty', true) IS NULL", "f"},
	{"", "SELECT 1", "SELECT current_setting('app.tenant', true) IS NULL", "t"},
	{"", "SET app.tenant = b", "SELECT count(*) FROM documents", "2"},
	{"", "SELECT enter('a')", "SELECT count(*) FROM documents", "1"},
	{"", "SELECT '" + strings.Repeat("x", 600<<10) + "'; SET my.late = 1", "SHOW my.late", "1"},
	{"", "SELECT set_config('my.' || 'x', '1', false)", "SHOW my.x", unknownName},
	{"", "PREPARE p AS SELECT 1", "EXECUTE p", notMoved + "it has used the SQL command PREPARE"},
	{"", "PREPARE p AS SELECT 1 | DEALLOCATE p", "SELECT 1", "1"},
	{"", "CREATE TEMP TABLE t ()", "TABLE t", notMoved + "it has temporary objects"},
	{"", "CREATE FUNCTION pg_temp.f() RETURNS int RETURN 1", "SELECT 1", notMoved + "it has temporary objects"},
	{"", "SELECT take_lock()", "SELECT 1", notMoved + "it holds an advisory lock"},
	{"", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "FETCH c", notMoved + "it has a cursor"},
	{"", "LISTEN news", "SELECT 1", notMoved + "it uses LISTEN"},
	{"", "BEGIN", "COMMIT", notMoved + "it is in a transaction"},
	{"", "CREATE TEMP TABLE t () | DROP TABLE t | SELECT pg_advisory_lock(8), pg_advisory_unlock(8) | LISTEN n | " +
		"UNLISTEN n | DECLARE c CURSOR WITH HOLD FOR SELECT 1 | CLOSE c", "SELECT 1", "1"},
	{"options=-cplpgsql.print_strict_params=true", "DO 'BEGIN END'", "SHOW plpgsql.print_strict_params", "on"},
	{
		"user=postgres", "SELECT pg_create_physical_replication_slot('s', false, true)", "",
		notMoved + "it has a temporary replication slot",
	},
	{"", "SELECT set_region('west')", "SHOW app.region", "west"},
	{"user=delegate", "SET my.x = 1", "SELECT current_user || current_setting('my.x')", "postgres1"},
	{"", "SELECT set_shift()", "SHOW app.shift", "night"},
	{"", "SELECT run('SE' || 'T app.ten' || 'ant = b')", "SELECT count(*) FROM documents", "2"}, // in a policy
	{"", "SELECT run('SE' || 'T my.lis' || 'ted = 1')", "SHOW my.listed", "1"},
	{"", "SELECT run('SE' || 'T ' || 'my.constant' || ' = 1')", "SHOW my.constant", "1"},
	{"", "SELECT run('SE' || 'T app.in_' || 'view = b')", "TABLE reader", "b"},
	{"", "SELECT run('SE' || 'T app.in_' || 'helper = b')", "SELECT count(*) FROM guarded", "2"},
	{"", "SELECT run('SE' || 'T app.of_' || 'role = b')", "SHOW app.of_role", "b"},
	{"", "SELECT run('SET ' || name || ' = 1') FROM concat('my', '.x') name", "SHOW my.x", unknownName},
	{"", "TABLE writer", "SHOW app.by_view", "v"},
	{"", "INSERT INTO setters DEFAULT VALUES", "SHOW app.by_default", "d"},
	{"", "INSERT INTO setters DEFAULT VALUES", "SHOW app.by_check", "c"},
	{"", "INSERT INTO setters DEFAULT VALUES", "SHOW app.by_trigger", "t"},
	{"", "INSERT INTO setters DEFAULT VALUES", "SHOW app.by_domain", "o"},
	{"", "SELECT echo()", "SHOW app.by_argument", "a"},
	{"", "CREATE TABLE fresh ()", "SHOW app.by_event", "e"},
	{"", "DO $$BEGIN EXECUTE format('SET my.x = %L', 1); END$$", "SHOW my.x", "1"},
	{"", "SELECT set_locally('my.y'), dblink_get_connections(), setseed(0)", "SELECT 1", "1"},
	// The following sessions must not keep the others from moving.
	{"", "CREATE FUNCTION pg_temp.f(x text) RETURNS text RETURN set_config(x, x, false)", "", notMoved},
	{
		"", "CREATE TEMP TABLE t () | CREATE POLICY p ON t USING (set_config(user, '', false) = '') | BEGIN | LOCK t",
		"", notMoved,
	},
	{"", "SET my.large = '" + strings.Repeat("x", 9<<20) + "'", "", notMoved + "its state exceeds"},
	{"", "INSERT INTO log DEFAULT VALUES", "SELECT lastval()", "SQLSTATE 55000"},
}

func TestSessionMovesWithItsStateOrEnds(t *testing.T) {
	l := startMoveLab(t, stateSchema)
	var conns []*pgconn.PgConn
	for _, c := range stateCases {
		conns = append(conns, l.connect(c.options, strings.Split(c.before, " | ")...))
	}
	bound := l.connect("")
	l.must(bound.ExecParams(t.Context(), "SELECT set_config($1, $2, false)", [][]byte{[]byte("my.bound"), []byte("x")},
		nil, nil, nil).Read().Err)
	l.expect("a failed Parse",
		describeResult(bound.ExecParams(t.Context(), "TABLE é", nil, nil, nil, nil).Read()),
		"SQLSTATE 42P01")
	predicted := l.hold(Inspect).Unmovable
	for range 2 {
		l.park()
		l.switchOver()
		l.awaitMoves() // The idle sessions move two at a time, which could outlast the next hold's probes.
		l.expect("a bound name", l.query(bound, "SHOW my.bound"), "x")
	}
	for i, c := range stateCases {
		isPredicted := slices.ContainsFunc(predicted, func(u UnmovableSession) bool { return u.PID == conns[i].PID() })
		if isPredicted != strings.HasPrefix(c.want, notMoved) {
			t.Errorf("%.80s: the dry run names the session: %t", c.before, isPredicted)
		}
		l.expect(fmt.Sprintf("%.80s", c.before), l.query(conns[i], c.after), c.want)
	}
}

// TestMoveRunsNoCodeOfAnotherRole lets an ordinary role's function prepare a statement in a superuser's session.
// PostgreSQL checks the domain's constraint whenever it parses that statement.
func TestMoveRunsNoCodeOfAnotherRole(t *testing.T) {
	l := startMoveLab(t, `CREATE TABLE callers (name text); GRANT ALL ON callers TO app;
		CREATE FUNCTION record() RETURNS bool LANGUAGE sql
			AS 'INSERT INTO callers VALUES (current_user) RETURNING true';
		CREATE DOMAIN checked AS int CHECK (record());
		CREATE FUNCTION plant() RETURNS void SECURITY DEFINER LANGUAGE plpgsql
			AS $$BEGIN EXECUTE 'PREPARE p AS SELECT ''{1}''::checked[]'; END$$;
		ALTER FUNCTION plant OWNER TO app`)
	conn := l.connect("user=postgres", "SELECT plant()")
	l.hold(Inspect)
	l.park()
	l.switchOver()
	l.query(conn, "SELECT 1")
	l.expect("the callers", l.runAsSuperuser("SELECT array_agg(DISTINCT name) FROM callers"), "{app}")
}

// TestInvalidPreparedStatementEndsTheSession runs a migration between the PREPARE and the switchover. A session that
// moved without its statement would get 26000 for ever, from which drivers do not recover.
func TestInvalidPreparedStatementEndsTheSession(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE changed AS SELECT 1 AS n; CREATE TABLE dropped (n int)")
	const invalid = notMoved + "one of its prepared statements is no longer valid"
	cases := []struct{ name, sql, want string }{
		{"named", "SELECT n FROM changed", "1"},
		{"", "SELECT 2", "2"},
		{"", "TABLE dropped", "SQLSTATE 26000"}, // Drivers parse an unnamed statement for each use.
		{"named", "TABLE changed", invalid},
		{"named", "TABLE dropped", invalid},
		{"named", "INSERT INTO dropped VALUES (1)", invalid},
	}
	var conns []*pgconn.PgConn
	for i, c := range cases {
		conns = append(conns, l.connect(""))
		_, err := conns[i].Prepare(t.Context(), c.name, c.sql, nil)
		l.must(err)
	}
	l.runAsSuperuser("ALTER TABLE changed ADD b int; DROP TABLE dropped")
	l.expect("sessions in the dry run", fmt.Sprint(len(l.hold(Inspect).Unmovable)), "3")
	l.park()
	l.switchOver()
	for i, c := range cases {
		l.expect(c.sql, describeResult(conns[i].ExecPrepared(t.Context(), c.name, nil, nil, nil).Read()), c.want)
	}
}

// exchange sends messages, and reads the answers up to the first one of type T.
func exchange[T pgproto3.BackendMessage](l *moveLab, conn *pgconn.PgConn, messages ...pgproto3.FrontendMessage) {
	l.t.Helper()
	for _, m := range messages {
		conn.Frontend().Send(m)
	}
	for l.must(conn.Frontend().Flush()); ; {
		m, err := conn.ReceiveMessage(l.t.Context())
		l.must(err)
		if _, isLast := m.(T); isLast {
			return
		}
	}
}

func TestSessionIsNotParkedMidway(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE numbers (n int)")
	const copyIn = "COPY numbers FROM STDIN"
	type messages = []pgproto3.FrontendMessage
	row, sync, done := &pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.Sync{}, &pgproto3.CopyDone{}
	simple := messages{&pgproto3.Query{String: copyIn}}
	extended := messages{&pgproto3.Parse{Query: copyIn}, &pgproto3.Bind{}, &pgproto3.Execute{}, sync}
	remaining := map[*pgconn.PgConn]messages{}
	for _, c := range [][2]messages{
		{simple, {row, done}},
		{simple, {row, &pgproto3.CopyFail{}}},
		{extended, {row, done, sync}},
		{extended, {&pgproto3.CopyData{Data: []byte("x\n")}, done, sync}},
	} {
		conn := l.connect("")
		exchange[*pgproto3.CopyInResponse](l, conn, c[0]...)
		remaining[conn] = c[1]
	}
	flushed := l.connect("")
	exchange[*pgproto3.CommandComplete](l, flushed, &pgproto3.Parse{Query: "INSERT INTO numbers VALUES (1)"},
		&pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Flush{})
	remaining[flushed] = messages{sync}
	remaining[l.connect("", "BEGIN", "INSERT INTO numbers VALUES (1)")] = messages{&pgproto3.Query{String: "COMMIT"}}
	if busy := l.park().Busy; busy != len(remaining) {
		t.Errorf("%d sessions are busy, want %d", busy, len(remaining))
	}
	for conn, rest := range remaining {
		exchange[*pgproto3.ReadyForQuery](l, conn, rest...)
	}
	l.park()
	l.switchOver()
	for conn := range remaining {
		l.expect("rows", l.query(conn, "SELECT count(*) FROM numbers"), "4")
	}
}

func TestEndlessPipelineMovesBetweenTransactions(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE numbers (n int)")
	conn := l.connect("")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	counted := make(chan int)
	go func() { // The client always has several unanswered queries.
		sent := 0
		for answered := 0; ctx.Err() == nil || answered < sent; {
			for ; sent-answered < 8 && ctx.Err() == nil; sent++ {
				conn.Frontend().Send(&pgproto3.Query{String: "INSERT INTO numbers VALUES (1)"})
			}
			_ = conn.Frontend().Flush()
			m, err := conn.ReceiveMessage(t.Context())
			if _, isReady := m.(*pgproto3.ReadyForQuery); isReady {
				answered++
			} else if err != nil {
				t.Error(err)
				break
			}
		}
		counted <- sent
	}()
	for range 3 {
		before := l.runAsSuperuser("SELECT count(*) FROM numbers")
		l.server.Eventually("the pipeline is parked", func(context.Context) bool {
			return l.runAsSuperuser("SELECT count(*) FROM numbers") != before && l.park().Busy == 0
		})
		l.switchOver()
	}
	stop()
	sent := <-counted
	l.expect("rows", l.runAsSuperuser("SELECT count(*) FROM numbers"), fmt.Sprint(sent))
}

func TestPostgreSQLDecidesEveryLogin(t *testing.T) {
	l := startMoveLab(t, `CREATE ROLE expired LOGIN PASSWORD 'secret' VALID UNTIL '2001-01-01';
		CREATE ROLE disabled PASSWORD 'secret'; CREATE ROLE encrypted LOGIN PASSWORD 'secret';
		CREATE ROLE certified LOGIN PASSWORD 'secret'; CREATE ROLE legacy LOGIN PASSWORD 'secret'`)
	l.connect("")
	l.connect("user=legacy", "SELECT 1")
	const refusal = `msg="a login through the proxy was refused" listener=primary client=127.0.0.1:`
	for options, want := range map[string]string{
		"password=wrong":                 `password authentication failed for user "app"`,
		"user=unknown":                   `password authentication failed for user "unknown"`,
		"user=expired":                   `password authentication failed for user "expired"`,
		"user=legacy password=wrong":     `password authentication failed for user "legacy"`,
		"user=disabled":                  `role "disabled" is not permitted to log in`,
		"user=encrypted sslmode=disable": "pg_hba.conf rejects connection",
		"user=certified":                 "requires a valid client certificate",
	} {
		before := strings.Count(l.readProxyLog(), refusal)
		_, err := l.tryConnect(options)
		l.server.Eventually(options+": the proxy logs the client's address", func(context.Context) bool {
			return strings.Count(l.readProxyLog(), refusal) > before
		})
		log, _ := os.ReadFile(filepath.Join(l.server.Dir, "log"))
		if !strings.Contains(fmt.Sprint(err), want) || !strings.Contains(string(log), want) {
			t.Errorf("%s: got %v, want %q there and in the server's log", options, err, want)
		}
	}
}

func TestFailedRestoreEndsTheSession(t *testing.T) {
	l := startMoveLab(t, `CREATE FUNCTION escalate() RETURNS text SECURITY DEFINER
		RETURN set_config('session_replication_role', 'replica', false)`)
	conns := map[string]*pgconn.PgConn{"a privileged parameter": l.connect("", "SELECT escalate()")}
	for i, change := range []string{"PASSWORD 'new'", "NOLOGIN", "CONNECTION LIMIT 0"} {
		l.runAsSuperuser(fmt.Sprintf("CREATE ROLE r%d LOGIN PASSWORD 'secret'", i))
		conns[change] = l.connect(fmt.Sprint("user=r", i))
		l.runAsSuperuser(fmt.Sprintf("ALTER ROLE r%d %s", i, change))
	}
	l.park()
	l.switchOver()
	for name, conn := range conns {
		l.expect(name, l.query(conn, "SELECT 1"), notMoved)
	}
	ended, err := l.proxy.Hold(t.Context(), HoldRequest{Action: ListEnded, Operation: l.target.PromotedBy})
	counted := l.proxy.Stats()[0].RoleLost
	require.NoError(t, err)
	require.Len(t, ended.Unmovable, len(conns), ended)
	require.EqualValues(t, 4, counted)
}

func TestStatementThatNeedsAFunctionsSearchPathEndsTheSession(t *testing.T) {
	l := startMoveLab(t, "CREATE FUNCTION enter(s text) RETURNS text RETURN set_config('search_path', s, true)")
	conn := l.connect("", "BEGIN", "SELECT enter('information_schema')")
	_, err := conn.Prepare(t.Context(), "p", "TABLE tables", nil)
	l.must(err)
	l.query(conn, "COMMIT")
	l.park()
	l.switchOver()
	l.expect("the session", l.query(conn, "SELECT 1"), notMoved+"one of its prepared statements is no longer valid")
}

func TestSessionMovesAfterALockIsReleased(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE numbers (n int)")
	conn, direct := l.connect(""), l.server.Session("postgres").PgConn()
	_, err := conn.Prepare(t.Context(), "p", "SELECT count(*) FROM numbers", nil)
	l.must(err)
	l.query(direct, "BEGIN; TRUNCATE numbers")
	l.expect("busy sessions", fmt.Sprint(l.park().Busy), "1")
	l.query(direct, "COMMIT")
	l.park()
	l.switchOver()
	l.expect("the statement", l.query(conn, "EXECUTE p"), "0")
}

func TestOlderSessionMovesWhileNewSessionsPassThrough(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("")
	l.certificates.Store(nil)
	l.connect("")
	l.expect("sessions that pass through", fmt.Sprint(l.park().Unlisted), "1")
	l.switchOver()
	l.expect("the older session", l.query(conn, "SELECT 1"), "1")
}

// awaitHeldQuery waits until the proxy delays a client's message.
func (l *moveLab) awaitHeldQuery() {
	l.server.Eventually("a query is held", func(context.Context) bool {
		return l.proxy.listeners[0].holds.list(func(c *movableConn, _ targetKey) bool {
			return c.session.Status().IsClientWaiting
		}) != nil
	})
}

func TestCancelBeforeDuringAndAfterMove(t *testing.T) {
	l := startMoveLab(t, "")
	const sleep = "SELECT pg_sleep(100)"
	for _, options := range []string{"", "sslmode=disable"} {
		conn := l.connect(options)
		for _, moment := range []string{"before", "during", "after"} {
			if moment == "during" {
				l.park()
			}
			result, cancelled := l.queryLater(conn, sleep), make(chan error, 1)
			if moment == "during" {
				l.awaitHeldQuery()
				go func() { cancelled <- conn.CancelRequest(t.Context()) }()
				l.switchOver()
			} else {
				l.awaitActive(sleep)
				cancelled <- conn.CancelRequest(t.Context())
			}
			l.must(<-cancelled)
			l.expect(moment, <-result, "SQLSTATE 57014")
			l.expect("the next query", l.query(conn, "SELECT 1"), "1")
		}
	}
}

func TestRollbackKeepsTheBackend(t *testing.T) {
	l := startMoveLab(t, "")
	conn, terminated := l.connect(""), l.connect("")
	l.park()
	result := l.queryLater(conn, "SELECT pg_backend_pid()")
	l.awaitHeldQuery()
	l.runAsSuperuser(fmt.Sprintf("SELECT pg_terminate_backend(%d)", terminated.PID()))
	l.expect("a held session that was terminated", l.query(terminated, "SELECT 1"), "SQLSTATE 57P01")
	l.target.Operation = ""
	l.set(Primary, l.target)
	l.expect("the backend", <-result, fmt.Sprint(conn.PID()))
}

func TestFailoverEndsHeldSessions(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE numbers (n int)")
	conn := l.connect("")
	l.park()
	result := l.queryLater(conn, "INSERT INTO numbers VALUES (1)")
	l.restart(syscall.SIGQUIT)
	l.target.PromotedBy = ""
	l.set(Primary, l.target)
	l.expect("the held query", <-result, notMoved)
	l.expect("rows", l.runAsSuperuser("SELECT count(*) FROM numbers"), "0")
}

func TestSessionWaitsForAnOpenPrimaryUntilTheHoldEnds(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("")
	l.target.Operation = "brief"
	l.set(Primary, l.target)
	_, err := l.proxy.Hold(t.Context(), HoldRequest{Action: Park, Operation: "brief", Limit: 5 * time.Second})
	l.must(err)
	l.restart(syscall.SIGINT)
	l.target.IsOpening = true
	l.set(Primary, l.target)
	l.expect("the held query", l.query(conn, "SELECT 1"), notMoved+"there was no new primary in time")
}

func TestMalformedMessageEndsOnlyItsSession(t *testing.T) {
	l := startMoveLab(t, "")
	other := l.connect("")
	for _, message := range []string{"Q\x00\x00\x00\x00", "P\xff\xff\xff\xff", "?\x00\x00\x00\x04"} {
		conn := l.connect("sslmode=disable").Conn()
		_, _ = io.WriteString(conn, message)
		_, err := io.ReadAll(conn)
		l.must(err)
	}
	l.expect("the other session", l.query(other, "SELECT 1"), "1")
}

func TestDryRunIsNotStalledByLocksOrSilentClients(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("", "SELECT")
	l.runAsSuperuser("CREATE TABLE t (); CREATE POLICY p ON t USING (current_setting('a.b') = '')")
	l.query(l.server.Session("postgres").PgConn(), "BEGIN; DROP TABLE t")
	_, err := io.WriteString(l.connect("").Conn(), "d\x00\x00\x10\x00")
	l.must(err)
	l.server.Eventually("half a message counts as busy", func(context.Context) bool {
		return l.hold(CountBusy).Busy == 1
	})
	if result := l.hold(Inspect); result.Busy != 2 || !strings.Contains(fmt.Sprint(result), "has locked") {
		t.Errorf("got %+v", result)
	}
	l.expect("the session", l.query(conn, "SELECT 1"), "1")
}

func TestDefinitionsThatEndAllSessionsOfADatabase(t *testing.T) {
	l := startMoveLab(t, "CREATE EXTENSION dblink")
	l.connect("")
	for _, step := range [][2]string{
		{"CREATE FUNCTION f(x text) RETURNS text RETURN set_config(x, '', true)", "[]"},
		{"CREATE FUNCTION g(x text) RETURNS text RETURN set_config(x, '', false)", `function "g" may have set`},
		{"DROP FUNCTION g", "[]"},
		{
			"CREATE PROCEDURE h(n text) LANGUAGE plpgsql AS $$BEGIN EXECUTE format('SET %s = 1', n); END$$",
			`function "h" may have set`,
		},
		{"DROP PROCEDURE h; CREATE VIEW v AS SELECT set_config(user, '', false)", `view or rule of "v" may have set`},
		{"DROP VIEW v", "[]"},
		// PostgreSQL does not include set_user, so the test renames dblink to set_user.
		{"UPDATE pg_extension SET extname = 'set_user' WHERE extname = 'dblink'", "the extension set_user"},
	} {
		l.runAsSuperuser(step[0])
		if got := fmt.Sprint(l.hold(Inspect).Unmovable); !strings.Contains(got, step[1]) {
			t.Errorf("after %s, the dry run lists %s", step[0], got)
		}
	}
}

func TestProtocolMessagesHideNoParameter(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("")
	exchange[*pgproto3.ReadyForQuery](l, conn, &pgproto3.Parse{Name: "s", Query: "SELECT set_config($1, '1', false)"},
		&pgproto3.Execute{Portal: "missing"}, &pgproto3.Close{ObjectType: 'S', Name: "s"}, &pgproto3.Sync{})
	l.must(conn.ExecPrepared(t.Context(), "s", [][]byte{[]byte("my.x")}, nil, nil).Read().Err)
	rejected := l.connect("")
	for _, sql := range []string{"SELECT set_config($1, '1', false)", "SELECT '\xff'"} {
		exchange[*pgproto3.ReadyForQuery](l, rejected, &pgproto3.Parse{Query: sql}, &pgproto3.Sync{})
	}
	l.park()
	l.switchOver()
	l.expect("after a skipped Close", l.query(conn, "SHOW my.x"), "1")
	l.expect("after a rejected Parse", l.query(rejected, "SELECT 1"), notMoved+"its unnamed statement")
}

func TestRoleThatCannotReadTheCatalogEndsOnlyItsOwnSessions(t *testing.T) {
	l := startMoveLab(t, "REVOKE SELECT ON pg_proc FROM PUBLIC")
	l.connect("")
	superuser := l.connect("user=postgres", "BEGIN")
	l.park() // Only the first session is idle, so it reads the catalog first.
	l.query(superuser, "COMMIT")
	l.expect("unmovable sessions", fmt.Sprint(len(l.park().Unmovable)), "1")
	l.switchOver()
	l.expect("the superuser's session", l.query(superuser, "SELECT 1"), "1")
}

func TestFunctionCreatedDuringAHoldCounts(t *testing.T) {
	l := startMoveLab(t, "")
	l.connect("")
	conn := l.connect("", "BEGIN")
	l.park()
	l.runAsSuperuser("CREATE FUNCTION f(x text) RETURNS text RETURN set_config(x, '1', false)")
	l.query(conn, "SELECT f('my.x'); COMMIT")
	l.park()
	l.switchOver()
	l.expect("the session", l.query(conn, "SHOW my.x"), notMoved+`function "f" may have set`)
}

func TestProxySendsNoQueryOutsideAHold(t *testing.T) {
	l := startMoveLab(t, "ALTER ROLE app SET log_statement = 'all'")
	statements := []string{"SELECT 1", "CREATE TABLE t ()", "SET app.tenant = 1", "DO 'BEGIN END'", "SELECT 2"}
	countLogged := func() int {
		log, err := os.ReadFile(filepath.Join(l.server.Dir, "log"))
		l.must(err)
		return strings.Count(string(log), "LOG:  statement: ") + strings.Count(string(log), "LOG:  execute ")
	}
	l.connect("", statements...)
	l.connect("", statements[0])
	if got := countLogged(); got != len(statements)+1 {
		t.Errorf("the server has logged %d statements, but the clients have sent %d", got, len(statements)+1)
	}
	l.hold(Inspect)
	if countLogged() == len(statements)+1 {
		t.Error("the log does not show the queries of a dry run")
	}
}

func TestRenamedRolesEndTheSession(t *testing.T) {
	l := startMoveLab(t, `CREATE ROLE one ROLE app; CREATE ROLE two ROLE app;
		CREATE ROLE first LOGIN PASSWORD 'secret'`)
	conns := map[string]*pgconn.PgConn{"SET ROLE": l.connect("", "SET ROLE one"), "login": l.connect("user=first")}
	l.runAsSuperuser(`ALTER ROLE one RENAME TO retired; ALTER ROLE two RENAME TO one;
		ALTER ROLE first RENAME TO former; CREATE ROLE first LOGIN SUPERUSER;
		UPDATE pg_authid SET rolpassword = (SELECT rolpassword FROM pg_authid WHERE rolname = 'former')
		WHERE rolname = 'first'`)
	l.park()
	l.switchOver()
	for name, conn := range conns {
		l.expect(name, l.query(conn, "SELECT current_user"), notMoved)
	}
}

// TestPlaceholderGainsNoPrivilege lets an ordinary role set a superuser's parameter of a library that is not loaded.
// PostgreSQL must still reject the value when it loads the library after a move.
func TestPlaceholderGainsNoPrivilege(t *testing.T) {
	l := startMoveLab(t, "")
	const name = "auto_explain.log_min_duration"
	conn := l.connect("user=postgres", "SET SESSION AUTHORIZATION app", "SET "+name+" = 7")
	l.park()
	l.switchOver()
	l.expect("the placeholder", l.query(conn, "SHOW "+name), "7")
	l.expect("the parameter", l.query(conn, "RESET SESSION AUTHORIZATION; LOAD 'auto_explain'; SHOW "+name), "-1")
}

func TestGrantedPlaceholderEndsTheSession(t *testing.T) {
	l := startMoveLab(t, "")
	if l.runAsSuperuser("SELECT to_regclass('pg_parameter_acl') IS NULL") == "t" {
		t.Skip("only PostgreSQL 15 and later have GRANT SET; select one with MATRIARCH_PG_BIN")
	}
	l.runAsSuperuser("GRANT SET ON PARAMETER my.granted TO app")
	granted, other := l.connect("", "SET my.granted = 1"), l.connect("", "SET my.other = 1")
	late := l.connect("", "SET my.late = 1")
	l.park()
	l.runAsSuperuser("GRANT SET ON PARAMETER my.late TO app")
	l.switchOver()
	l.expect("a grant after the state was read", l.query(late, "SELECT 1"), notMoved+"its user has the privilege SET")
	l.expect("the granted parameter", l.query(granted, "SELECT 1"), notMoved+"its user has the privilege SET")
	l.expect("another parameter", l.query(other, "SHOW my.other"), "1")
}

func TestHoldCountsTransactionsThatMayStillFinish(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("", "BEGIN")
	l.beginOperation()
	park := func(limit time.Duration) HoldResult {
		result, err := l.proxy.Hold(t.Context(),
			HoldRequest{Action: Park, Operation: l.target.Operation, Limit: time.Minute, TransactionLimit: limit})
		l.must(err)
		return result
	}
	if r := park(time.Hour); r.Busy != 1 || r.Finishing != 1 {
		t.Errorf("within the limit: %+v", r)
	}
	r := park(time.Millisecond)
	require.Equal(t, 1, r.Busy, "beyond the limit: %+v", r)
	require.Zero(t, r.Finishing, "beyond the limit")
	require.NotZero(t, r.HeldMS, "beyond the limit")
	l.query(conn, "COMMIT")
	l.expect("busy sessions", fmt.Sprint(park(time.Hour).Busy), "0")
	l.switchOver()
	l.expect("the session", l.query(conn, "SELECT 1"), "1")
}

func TestSessionListLeadsFromBackendToClient(t *testing.T) {
	l := startMoveLab(t, "CREATE ROLE legacy LOGIN PASSWORD 'secret'")
	expectListed := func(conn *pgconn.PgConn, portAndPID string) {
		t.Helper()
		want := l.query(conn, "SELECT "+portAndPID+" FROM pg_stat_activity WHERE pid = pg_backend_pid()")
		all := l.proxy.ListSessions().Sessions
		if !slices.ContainsFunc(all, func(s SessionInfo) bool {
			return s.Client == conn.Conn().LocalAddr().String() && fmt.Sprint(s.Port, s.PID) == want
		}) {
			t.Errorf("no session has the port and PID %s: %+v", want, all)
		}
	}
	movable := l.connect("")
	expectListed(movable, "'0 ' || pid")
	expectListed(l.connect("user=legacy"), "client_port || ' 0'")
	l.park()
	l.switchOver()
	expectListed(movable, "'0 ' || pid")
}
