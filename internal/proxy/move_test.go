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
)

const stateSchema = `CREATE ROLE other ROLE app; CREATE ROLE trusted LOGIN;
CREATE TABLE documents AS SELECT unnest('{a,b,b}'::text[]) AS tenant;
ALTER TABLE documents ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON documents USING (tenant = current_setting('app.tenant', true));
CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', t, false)$$;
CREATE FUNCTION take_lock() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(7)';
CREATE TABLE log (id int GENERATED ALWAYS AS IDENTITY, note text); GRANT ALL ON log_id_seq TO app;
CREATE EXTENSION dblink; CREATE EXTENSION pgcrypto; CREATE EXTENSION moddatetime;
CREATE FUNCTION run(q text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE q; RETURN 1; END -- €';
CREATE FUNCTION wrapper() RETURNS int LANGUAGE sql AS $$SELECT run('SELECT')$$;
CREATE FUNCTION with_default(n int = wrapper()) RETURNS int RETURN n;
CREATE FUNCTION reviewed() RETURNS int RETURN run('SELECT');
COMMENT ON FUNCTION reviewed IS 'Returns 1. matriarch: no session state';
CREATE VIEW inner_view AS SELECT wrapper(); CREATE VIEW outer_view AS TABLE inner_view;
CREATE VIEW seeded AS SELECT setseed(0)::text;
CREATE EXTENSION tablefunc; CREATE EXTENSION isn;
CREATE AGGREGATE set_all(text, bool) (SFUNC = set_config, STYPE = text, INITCOND = 'my.x');
DO $$BEGIN EXECUTE format('CREATE FUNCTION huge() RETURNS void LANGUAGE sql AS %L', repeat(' ', 9000000)); END$$;
COMMENT ON FUNCTION huge IS 'matriarch: no session state';
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE TG_ARGV[0]; RETURN NULL; END';
CREATE TABLE customers (id int PRIMARY KEY, at timestamp); CREATE TABLE products (LIKE customers INCLUDING ALL);
CREATE TRIGGER t BEFORE UPDATE ON products FOR EACH ROW EXECUTE FUNCTION moddatetime(at);
CREATE TABLE orders (c int REFERENCES customers ON DELETE CASCADE, p int REFERENCES products) PARTITION BY LIST (c);
CREATE TABLE other_orders PARTITION OF orders DEFAULT;
CREATE TRIGGER t AFTER INSERT OR DELETE ON other_orders FOR EACH ROW EXECUTE FUNCTION audit('SELECT');
CREATE TABLE kinds (id int PRIMARY KEY); CREATE TABLE things (kind int REFERENCES kinds);
CREATE TRIGGER t AFTER TRUNCATE ON things EXECUTE FUNCTION audit('SELECT');`

const mayHaveUsed = notMoved + "it may have used "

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
	{"", "SELECT set_config('my.' || 'x', '1', false)", "SHOW my.x", notMoved + "it may set a parameter"},
	{"", "PREPARE p(int) AS SELECT $1 + 1", "EXECUTE p(1)", "2"},
	{"", "PREPARE p AS SELECT 1; INSERT INTO log (note) VALUES ('once')", "EXECUTE p", notMoved + "it sent a PREPARE"},
	{"", "CREATE TEMP TABLE t ()", "TABLE t", notMoved + "it has temporary objects"},
	{"", "CREATE FUNCTION pg_temp.f() RETURNS int RETURN 1", "SELECT 1", notMoved + "it has temporary objects"},
	{"", "SELECT take_lock()", "SELECT 1", notMoved + "it holds an advisory lock"},
	{"", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "FETCH c", notMoved + "it has a cursor"},
	{"", "LISTEN news", "SELECT 1", notMoved + "it uses LISTEN"},
	{"", "BEGIN", "COMMIT", notMoved + "it is in a transaction"},
	{"", "CREATE TEMP TABLE t () | DROP TABLE t | SELECT pg_advisory_lock(8), pg_advisory_unlock(8) | LISTEN n | " +
		"UNLISTEN n | DECLARE c CURSOR WITH HOLD FOR SELECT 1 | CLOSE c", "SELECT 1", "1"},
	{"options=-cplpgsql.print_strict_params=true", "DO 'BEGIN END'", "SHOW plpgsql.print_strict_params", "on"},
	{"", "SET search_path = information_schema | PREPARE p AS TABLE tables | RESET search_path", "", notMoved},
	{"", "SELECT setseed(0)", "", notMoved + "it calls setseed"},
	{"user=postgres", "LOAD 'auto_explain'", "", notMoved + "it uses LOAD"},
	{
		"user=postgres", "SELECT pg_create_physical_replication_slot('s', false, true)", "",
		notMoved + "it has a temporary replication slot",
	},
	{"", "SELECT dblink_get_connections()", "", mayHaveUsed + `function "dblink_get_connections"`},
	{"", "SELECT run('SE' || 'T my.x = 1')", "", mayHaveUsed + `function "run", which runs dynamic SQL`},
	{"", "SELECT with_default()", "", mayHaveUsed + `function "run"`},
	{"", "TABLE outer_view", "", mayHaveUsed + `function "run"`},
	{"", "SELECT isn_weak(true)", "", mayHaveUsed + `function "isn_weak"`},
	{"", "SELECT set_all('1', false)", "", mayHaveUsed + `function "set_all"`},
	{"", "SELECT huge()", "", mayHaveUsed + `function "huge"`},
	{"", "TRUNCATE kinds CASCADE", "", mayHaveUsed + `function "audit"`},
	{"", "DO $$BEGIN EXECUTE format('TABLE %I', 'outer_view'); END$$", "", notMoved + "it may have used, through a"},
	{"", "SELECT crosstab2($$SELECT '', '', set_config('my.x', '1', false)$$)", "", mayHaveUsed},
	{"client_encoding=SJIS", "SELECT E'\x95\\'; SET my.x = 1 --'", "", notMoved + "it uses SQL"},
	{"", "TABLE seeded", "", mayHaveUsed + `relation "seeded", which calls setseed`},
	{"", "INSERT INTO orders DEFAULT VALUES", "", mayHaveUsed + `function "audit"`},
	{"", "DELETE FROM customers", "", mayHaveUsed + `function "audit"`},
	{"", "UPDATE products SET id = 1 | SELECT reviewed(), gen_salt('bf'), 'run(q)'", "SELECT 1", "1"},
	{"", "DO $$BEGIN EXECUTE format('SET my.x = %L', 1); END$$", "SHOW my.x", "1"},
	{"", `SET standard_conforming_strings = off | SELECT '\''; SET my.x = '\''`, "", notMoved + "it uses SQL"},
	// The following sessions must not keep the others from moving.
	{"", "CREATE FUNCTION pg_temp.f(x text) RETURNS text RETURN set_config(x, x, false)", "", notMoved},
	{"", "CREATE DOMAIN pg_temp.d text CHECK (set_config(VALUE, '', false) = '')", "", notMoved},
	{"", "CREATE DOMAIN pg_temp.d text | CREATE CAST (pg_temp.d AS int) WITH FUNCTION run", "", notMoved},
	{"", "CREATE OPERATOR pg_temp.! (FUNCTION = run, RIGHTARG = text)", "", notMoved},
	{"", "CREATE TEMP VIEW documents AS SELECT wrapper()", "", notMoved},
	{"", "CREATE TEMP VIEW v AS SELECT current_setting('a.b') | BEGIN | DROP VIEW v", "", notMoved},
	{"", "PREPARE p AS SELECT '" + strings.Repeat("x", 9<<20) + "'", "", notMoved + "its state exceeds"},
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
		l.expect("a bound name", l.query(bound, "SHOW my.bound"), "x")
	}
	for i, c := range stateCases {
		isPredicted := slices.ContainsFunc(predicted, func(u UnmovableSession) bool { return u.PID == conns[i].PID() })
		if isPredicted != strings.HasPrefix(c.want, notMoved) {
			t.Errorf("%.80s: the dry run names the session: %t", c.before, isPredicted)
		}
		l.expect(fmt.Sprintf("%.80s", c.before), l.query(conns[i], c.after), c.want)
	}
	l.expect("rows beside a PREPARE", l.runAsSuperuser("SELECT count(note) FROM log"), "1")
}

func TestPreparedStatementsMove(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE changed AS SELECT 1 AS n; CREATE TABLE dropped (n int)")
	conn := l.connect("")
	statements := map[string][2]string{
		"named": {"SELECT 1", "1"}, "": {"SELECT 2", "2"}, "changed": {"TABLE changed", "SQLSTATE"},
		"dropped": {"TABLE dropped", "SQLSTATE"}, "insert": {"INSERT INTO dropped VALUES (1)", "SQLSTATE"},
	}
	for name, s := range statements {
		_, err := conn.Prepare(t.Context(), name, s[0], nil)
		l.must(err)
	}
	l.runAsSuperuser("ALTER TABLE changed ALTER n TYPE float4; DROP TABLE dropped")
	l.park()
	l.switchOver()
	for name, s := range statements {
		l.expect(s[0], describeResult(conn.ExecPrepared(t.Context(), name, nil, nil, nil).Read()), s[1])
	}
	l.expect("the statements", l.query(conn, "SELECT string_agg(name, ',') FROM pg_prepared_statements"), "named")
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
	for options, want := range map[string]string{
		"password=wrong":                 `password authentication failed for user "app"`,
		"user=unknown":                   `password authentication failed for user "unknown"`,
		"user=expired":                   `password authentication failed for user "expired"`,
		"user=legacy password=wrong":     `password authentication failed for user "legacy"`,
		"user=disabled":                  `role "disabled" is not permitted to log in`,
		"user=encrypted sslmode=disable": "pg_hba.conf rejects connection",
		"user=certified":                 "requires a valid client certificate",
	} {
		_, err := l.tryConnect(options)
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
	if counted := l.proxy.Stats()[0].RoleLost; err != nil || len(ended.Unmovable) != len(conns) || counted != 4 {
		t.Errorf("the proxy counts %d sessions, and reports %+v, %v", counted, ended, err)
	}
}

func TestStatementThatNeedsAFunctionsSearchPathEndsTheSession(t *testing.T) {
	l := startMoveLab(t, "CREATE FUNCTION enter(s text) RETURNS text RETURN set_config('search_path', s, true)")
	conn := l.connect("", "BEGIN", "SELECT enter('information_schema')", "PREPARE p AS TABLE tables", "COMMIT")
	l.park()
	l.switchOver()
	l.expect("the session", l.query(conn, "SELECT 1"), notMoved+"describing a prepared statement failed")
}

func TestSessionMovesAfterALockIsReleased(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE numbers (n int)")
	conn, direct := l.connect("", "PREPARE p AS SELECT count(*) FROM numbers"), l.server.Session("postgres").PgConn()
	l.query(direct, "BEGIN; TRUNCATE numbers")
	l.expect("busy sessions", fmt.Sprint(l.park().Busy), "1")
	l.hold(Release)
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
	l.runAsSuperuser("CREATE VIEW v AS SELECT current_setting('a.b')")
	l.query(l.server.Session("postgres").PgConn(), "BEGIN; DROP VIEW v")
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

func TestObjectsThatSQLDoesNotNameEndSessions(t *testing.T) {
	l := startMoveLab(t, `CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN SET seed = 0; END';
		CREATE EVENT TRIGGER t ON ddl_command_end EXECUTE FUNCTION on_ddl(); CREATE EXTENSION dblink`)
	for _, step := range [][2]string{
		{"CREATE TABLE numbers (n int)", "1"},
		{"CREATE OPERATOR ! (FUNCTION = setseed, RIGHTARG = float8)", "2"},
		{"DROP OPERATOR ! (NONE, float8)", "1"},
		{"CREATE FUNCTION of_row(numbers) RETURNS text RETURN dblink_connect('')", "2"},
		{
			"DROP FUNCTION of_row; CREATE FUNCTION of_row(VARIADIC numbers[]) RETURNS text RETURN dblink_connect('')",
			"2",
		},
		{"DROP FUNCTION of_row; CREATE CAST (numbers AS text) WITH INOUT", "1"},
		{"CREATE FUNCTION of_row(numbers, VARIADIC int[] = '{}') RETURNS text RETURN dblink_connect('')", "2"},
		{"DROP FUNCTION of_row", "1"},
		{"CREATE DOMAIN d text CHECK (dblink_connect(VALUE) = '')", "2"},
		{"DROP DOMAIN d; CREATE DOMAIN d text DEFAULT setseed(0)::text", "2"},
		{"DROP DOMAIN d; CREATE CAST (text AS int) WITH FUNCTION dblink_is_busy", "2"},
		{"DROP CAST (text AS int)", "1"},
		// PostgreSQL does not include set_user, so the test renames dblink to set_user.
		{"UPDATE pg_extension SET extname = 'set_user' WHERE extname = 'dblink'", "2"},
		{"UPDATE pg_extension SET extname = 'dblink' WHERE extname = 'set_user'", "1"},
		{"CREATE OPERATOR ! (FUNCTION = dblink_connect, RIGHTARG = text)", "2"},
		{"COMMENT ON EXTENSION dblink IS 'matriarch: no session state'", "1"},
		{"CREATE DOMAIN d text CHECK (set_config(VALUE, '', false) = '')", "2"},
	} {
		l.runAsSuperuser(step[0] + "; SELECT 1")
		l.hold(Inspect) // A login may skip the check for changed definitions, but a dry run does not.
		pids := []uint32{
			l.connect("", "SELECT 1 AS comment", "DO $$BEGIN EXECUTE format('TABLE %I', 'pg_am'); END$$").PID(),
			l.connect("", "BEGIN; SELECT 1 AS n INTO other; ROLLBACK").PID(),
		}
		isOlder := func(s UnmovableSession) bool { return !slices.Contains(pids, s.PID) }
		unmovable := slices.DeleteFunc(l.hold(Inspect).Unmovable, isOlder)
		l.expect("unmovable sessions after "+step[0], fmt.Sprint(len(unmovable)), step[1])
	}
}

func TestProtocolMessagesHideNoParameter(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("")
	exchange[*pgproto3.ReadyForQuery](l, conn, &pgproto3.Parse{Name: "s", Query: "SELECT set_config($1, '1', false)"},
		&pgproto3.Execute{Portal: "missing"}, &pgproto3.Close{ObjectType: 'S', Name: "s"}, &pgproto3.Sync{})
	l.must(conn.ExecPrepared(t.Context(), "s", [][]byte{[]byte("my.x")}, nil, nil).Read().Err)
	executing, calling := l.connect(""), l.connect("")
	exchange[*pgproto3.ReadyForQuery](l, executing,
		&pgproto3.Parse{Name: "s", Query: "SELECT set_config($1, '1', false)"}, &pgproto3.Sync{})
	l.expect("EXECUTE", l.query(executing, "EXECUTE s('my.x')"), "1")
	rejected := l.connect("")
	for _, sql := range []string{"SELECT set_config($1, '1', false)", "SELECT '\xff'"} {
		exchange[*pgproto3.ReadyForQuery](l, rejected, &pgproto3.Parse{Query: sql}, &pgproto3.Sync{})
	}
	const setConfigOID = 2078
	exchange[*pgproto3.ReadyForQuery](l, calling,
		&pgproto3.FunctionCall{Function: setConfigOID, Arguments: [][]byte{[]byte("my.x"), []byte("1"), []byte("f")}})
	l.park()
	l.switchOver()
	l.expect("after a skipped Close", l.query(conn, "SHOW my.x"), notMoved+"it may set a parameter")
	l.expect("after a rejected Parse", l.query(rejected, "SELECT 1"), notMoved+"it may set a parameter")
	l.expect("after EXECUTE", l.query(executing, "SHOW my.x"), notMoved+"it may set a parameter")
	l.expect("after a FunctionCall", l.query(calling, "SHOW my.x"), notMoved+"it calls a function")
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

func TestChangedDefinitionsHideNoState(t *testing.T) {
	l := startMoveLab(t, stateSchema+`CREATE FUNCTION set_once() RETURNS text RETURN set_config('my.once', '1', false)`)
	cases := []struct{ before, change, after, want string }{
		{"SELECT run('SET my.x = 1')", "ALTER FUNCTION run RENAME TO renamed", "", mayHaveUsed + `function "run"`},
		{"SELECT wrapper()", "CREATE OR REPLACE FUNCTION wrapper() RETURNS int RETURN 1", "", mayHaveUsed},
		{"SELECT dblink_get_connections()", "DROP EXTENSION dblink", "", mayHaveUsed},
		{"INSERT INTO orders DEFAULT VALUES", "DROP TRIGGER t ON other_orders", "", mayHaveUsed + `function "audit"`},
		{"TABLE seeded", "DROP VIEW seeded", "", mayHaveUsed + `relation "seeded"`},
		{"SELECT set_once()", "DROP FUNCTION set_once", "SHOW my.once", "1"},
		{"SELECT enter('a')", "ALTER FUNCTION enter RENAME TO enter2", "SHOW app.tenant", "a"},
		{"SELECT with_default()", "COMMENT ON FUNCTION with_default IS 'matriarch: no session state'", "SELECT 1", "1"},
		{"SELECT isn_weak(false)", "COMMENT ON EXTENSION isn IS 'matriarch: no session state'", "SELECT 1", "1"},
	}
	var conns []*pgconn.PgConn
	for _, c := range cases {
		conns = append(conns, l.connect("", c.before))
	}
	for _, c := range cases {
		l.runAsSuperuser(c.change)
	}
	l.runAsSuperuser("CREATE FUNCTION run() RETURNS int RETURN 1;" + // This comment says nothing of the former run.
		"COMMENT ON FUNCTION run IS 'matriarch: no session state'")
	l.expect("sessions in the dry run", fmt.Sprint(len(l.hold(Inspect).Unmovable)), "5")
	newer := l.connect("", "SELECT wrapper()")
	l.park()
	l.switchOver()
	l.expect("a newer session", l.query(newer, "SELECT 1"), "1")
	for i, c := range cases {
		l.expect(c.change, l.query(conns[i], c.after), c.want)
	}
}

func TestFailedCheckAtLoginMattersOnlyAfterAChange(t *testing.T) {
	l := startMoveLab(t, "CREATE VIEW v AS SELECT current_setting('a.b')")
	migration := l.server.Session("postgres").PgConn()
	l.query(migration, "BEGIN ISOLATION LEVEL SERIALIZABLE; DROP VIEW v")
	conn := l.connect("default_transaction_isolation=serializable default_transaction_read_only=on "+
		"default_transaction_deferrable=on client_encoding=LATIN1 exit_on_error=on", "BEGIN READ WRITE")
	l.expect("the session", l.query(conn, `SELECT concat_ws(' ', current_setting('transaction_deferrable'),
		current_setting('client_encoding'), current_setting('lock_timeout'), count(*)) FROM pg_prepared_statements`),
		"on LATIN1 0 0")
	l.query(conn, "COMMIT")
	l.query(migration, "COMMIT; CREATE VIEW w AS SELECT current_setting('a.b')")
	l.query(migration, "BEGIN; LOCK w")
	recordedLater := l.connect("user=postgres", "SELECT")
	l.query(migration, "COMMIT")
	l.hold(Inspect)
	l.query(migration, "DROP VIEW w")
	l.park()
	l.switchOver()
	l.expect("the first session", l.query(conn, "SELECT 1"), notMoved+"its database's definitions could not be read")
	l.expect("the second session", l.query(recordedLater, "SELECT 1"), "1")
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
	l.expect("the session", l.query(conn, "SHOW my.x"), mayHaveUsed)
}

func TestDefinitionsThatExistOnlyAfterALoginAreRecorded(t *testing.T) {
	l := startMoveLab(t, "")
	for _, isDDLProxied := range []bool{true, false} {
		conn, name := l.connect("", "SELECT"), fmt.Sprint("f_", isDDLProxied)
		create := "CREATE FUNCTION " + name + "(x text) RETURNS text RETURN set_config(x, '1', false)"
		checker := conn
		if isDDLProxied {
			checker = l.connect("user=postgres", create)
		} else {
			l.runAsSuperuser(create)
		}
		l.server.Eventually("the proxy has checked the definitions", func(context.Context) bool {
			isChecked := l.runAsSuperuser(fmt.Sprintf("SELECT query ~ 'matriarch proxy' FROM pg_stat_activity "+
				"WHERE pid = %d", checker.PID())) == "t"
			return l.query(checker, "SELECT 1") == "1" && isChecked
		})
		l.expect("the call", l.query(conn, "SELECT "+name+"('my.x')"), "1")
		l.runAsSuperuser("DROP FUNCTION " + name)
		l.park()
		l.switchOver()
		l.expect(name, l.query(conn, "SHOW my.x"), mayHaveUsed+`function "`+name)
	}
}
