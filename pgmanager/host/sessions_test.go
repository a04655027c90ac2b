package host_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/soak"
)

// harm runs statements as another superuser, in another database than the manager's.
func harm(n *pgtest.Node, statements ...string) {
	n.T.Helper()
	c, err := n.Sessions.Connect(n.Ctx(), func(cfg *pgx.ConnConfig) {
		cfg.User, cfg.Password, cfg.Database = pgconf.ManagerRole, n.Host.SuperuserPassword, host.FallbackDB
	})
	n.Must(err)
	defer pgsql.Close(c)
	for _, s := range statements {
		if _, err := c.Exec(n.Ctx(), s); err != nil {
			n.T.Fatalf("%s: %v", s, err)
		}
	}
}

// usual logs in as the manager does when nothing is wrong.
func usual(n *pgtest.Node) error {
	cfg, err := host.ConnConfig(n.Sessions, host.Upstream{Host: n.Host.SocketDir, Port: n.Host.Port})
	n.Must(err)
	c, err := pgx.ConnectConfig(n.Ctx(), cfg)
	if err == nil {
		pgsql.Close(c)
	}
	return err
}

// TestNobodyLocksTheManagerOut: whatever a person does to its role, to its database or to the socket, new sessions go on, and a primary
// repairs it.
func TestNobodyLocksTheManagerOut(t *testing.T) {
	p := pgtest.Primary(t)
	socket := filepath.Join(p.Host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", p.Host.Port))
	for _, tc := range []struct {
		name  string
		until int // the last major version that allows it; 0: all do
		do    []string
	}{
		{"another password", 0, []string{"ALTER ROLE boss PASSWORD 'x:y@z'"}},
		{"no password", 0, []string{"ALTER ROLE boss PASSWORD NULL"}},
		{"expired", 0, []string{"ALTER ROLE boss VALID UNTIL '2020-01-01'"}},
		{"all roles expired", 0, []string{"ALTER ROLE boss VALID UNTIL '2020-01-01'", "ALTER ROLE matriarch_manager VALID UNTIL '2020-01-01'"}},
		{"no login", 0, []string{"ALTER ROLE boss NOLOGIN"}},
		{"no connections", 0, []string{"ALTER ROLE boss CONNECTION LIMIT 0", "ALTER DATABASE postgres CONNECTION LIMIT 0"}},
		{"no superuser", 15, []string{"ALTER ROLE boss NOSUPERUSER"}},
		{"the second role is gone", 0, []string{"SET SESSION AUTHORIZATION boss", "DROP ROLE matriarch_manager"}},
		{"database closed", 0, []string{"ALTER DATABASE postgres ALLOW_CONNECTIONS false"}},
		{"database dropped", 0, []string{"DROP DATABASE postgres WITH (FORCE)"}},
		{"database closed and no login", 0, []string{"ALTER DATABASE postgres ALLOW_CONNECTIONS false", "ALTER ROLE boss NOLOGIN"}},
		{"role renamed", 0, []string{"ALTER ROLE boss RENAME TO chief"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.until != 0 && p.Host.Tools.Version.Major() > tc.until {
				t.Skip("this version refuses it")
			}
			p.T = t
			harm(p, tc.do...)
			p.Eventually("answers over the session that it has, or another", func(o pgmanager.Observation) bool { return o.Reachable })
			p.Close() // as after a restart of the agent
			if o := p.Answer(); o.InRecovery {
				t.Errorf("%+v", o)
			}
			if trial := p.Monitor.Probe(p.Ctx(), true, func() {}); trial.Failed {
				t.Errorf("a new session: %+v", trial)
			}
			if _, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1)); err != nil {
				t.Error(err)
			}
			if problem, err := p.Server.Maintain(p.Ctx(), true); problem.Code != "" || err != nil {
				t.Errorf("%s: %v", problem, err)
			}
			if err := usual(p); err != nil {
				t.Errorf("not repaired: %v", err)
			}
			harm(p, "SELECT 1") // nor the second way
			if ok := pgtest.Value[bool](p, "SELECT rolsuper AND rolcanlogin AND coalesce(rolvaliduntil, 'infinity') = 'infinity' FROM pg_authid WHERE rolname = 'boss'"); !ok {
				t.Error("the role is not as it was")
			}
		})
	}
	p.T = t
	t.Run("the socket is removed", func(t *testing.T) {
		p.T = t
		p.Must(os.Remove(socket))
		p.Close()
		p.Answer()
		if trial := p.Monitor.Probe(p.Ctx(), true, func() {}); trial.Failed {
			t.Errorf("a new session: %+v", trial)
		}
		problem, err := p.Server.Maintain(p.Ctx(), true)
		p.Must(err)
		if problem != fsm.SocketRemoved.With(socket) {
			t.Errorf("told %q", problem)
		}
	})
	p.T = t
}

// TestAllRolesAreLocked: nobody could repair them by SQL, and the server was killed.
func TestAllRolesAreLocked(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	if p.Host.Tools.Version.Major() > 15 {
		t.Skip("this version does not let the first superuser lose its rights")
	}
	p.SQL("CREATE TABLE public.kept AS SELECT 1 AS a")
	harm(p, "ALTER ROLE boss NOLOGIN NOSUPERUSER", "ALTER ROLE matriarch_manager NOLOGIN NOSUPERUSER")
	p.End(syscall.SIGKILL)
	p.Launch()
	for deadline := time.Now().Add(pgtest.Timeout); !p.Monitor.Observe(p.Ctx()).Refused; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("somebody gets in")
		}
	}
	p.End(syscall.SIGINT)
	p.Must(p.Roles.Repair(p.Ctx()))
	p.Start()
	if o := p.Answer(); !o.InRecovery || o.Timeline != 2 {
		t.Errorf("%+v", o)
	}
	p.Promote()
	if got := pgtest.Value[int](p, "SELECT a FROM public.kept"); got != 1 {
		t.Errorf("the row is %d", got)
	}
}

// TestTheLastSessionServesAll: a standby whose server lets nobody in any more can still do what an election asks of it.
func TestTheLastSessionServesAll(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Answer()
	harm(p, "ALTER ROLE boss NOLOGIN", "ALTER ROLE matriarch_manager NOLOGIN")
	s.Eventually("lets nobody in", func(o pgmanager.Observation) bool { return o.Reachable && usual(s) != nil })
	s.Sessions.DropSpare()
	s.Must(s.Applier.Reload(s.Ctx()))
	if o := s.Monitor.Observe(s.Ctx()); !o.Reachable {
		t.Errorf("the session is lost: %+v", o)
	}
}

// TestReplicationRoleIsRepaired: a standby that cannot log in comes back by itself.
func TestReplicationRoleIsRepaired(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	for _, harm := range []string{"NOLOGIN", "NOREPLICATION", "CONNECTION LIMIT 0", "VALID UNTIL '2020-01-01'", "PASSWORD 'x:y@z'"} {
		p.SQL("ALTER ROLE repl " + harm)
		s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx()))
		_, err := p.Server.Maintain(p.Ctx(), true)
		p.Must(err)
		s.Eventually("streams again after "+harm, func(o pgmanager.Observation) bool { return o.Receiver != nil && o.Receiver.Status == "streaming" })
	}
}

// TestRoomForTheManager: superusers use up all connections, the reserved ones too, and the manager goes on, also after a restart of its own.
func TestRoomForTheManager(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	for {
		cfg, err := host.ConnConfig(p.Sessions, host.Upstream{Host: p.Host.SocketDir, Port: p.Host.Port})
		p.Must(err)
		c, err := pgx.ConnectConfig(p.Ctx(), cfg)
		if pgsql.State(err) == host.AllInUse {
			break
		}
		p.Must(err)
		defer pgsql.Close(c)
	}
	p.Close()
	if o := p.Answer(); o.InRecovery || len(o.Senders) > 0 || o.SystemID == "" {
		t.Errorf("%+v", o)
	}
	if trial := p.Monitor.Probe(p.Ctx(), true, func() {}); trial.Failed {
		t.Errorf("%+v", trial)
	}
	var all sync.WaitGroup
	for range 3 {
		all.Go(func() {
			if err := p.Server.StartFreshSegment(p.Ctx()); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone})
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone, SyncNames: pgconf.SyncNames(1, []string{pgconf.AppName(s.ID, pgtest.Epoch(1))})})
	if _, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1)); err != nil {
		t.Error(err)
	}
	if _, err := p.Server.Maintain(p.Ctx(), true); err != nil {
		t.Error(err)
	}
}

// TestAccountsOfTheHost: those that have the data anyway log in without a password, others do not.
func TestAccountsOfTheHost(t *testing.T) {
	soak.Only(t)
	if os.Geteuid() != 0 {
		t.Skip("needs root, to be others")
	}
	p := pgtest.Primary(t, func(c *host.Config) { c.HBA = []string{"local all app peer map=mine", "local all all peer"} })
	p.SQL("CREATE ROLE app LOGIN")
	p.SQL("CREATE ROLE nobody LOGIN")
	p.Must(p.Host.ReplaceFile(filepath.Join(p.Host.DataDir, "pg_ident.conf"), []byte("broken\nmine nobody app\n")))
	_, err := p.Server.Maintain(p.Ctx(), true)
	p.Must(err)
	p.Apply(settings.Desired{Phase: pgconf.Open, Nodes: pgtest.Everyone})
	root, err := account.LookupUID(0)
	p.Must(err)
	other, err := account.LookupName("nobody")
	p.Must(err)
	for _, tc := range []struct {
		as   account.Account
		role string
		ok   bool
	}{
		{p.Host.Account, "boss", true},
		{root, "boss", true},
		{other, "boss", false},
		{other, pgconf.ManagerRole, false},
		{p.Host.Account, pgconf.ManagerRole, false}, // it has a password
		{other, "nobody", true},
		{other, "app", true},
		{root, "app", false},
	} {
		cmd := exec.CommandContext(p.Ctx(), p.Host.Tools.Path("psql"), "-X", "-w", "-h", p.Host.SocketDir, "-p", fmt.Sprint(p.Host.Port), "-U", tc.role, "-d", "postgres", "-c", "SELECT 1")
		cmd.Dir, cmd.Env = "/", tc.as.Environment()
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: tc.as.UID, Gid: tc.as.GID}}
		if out, err := cmd.CombinedOutput(); (err == nil) != tc.ok {
			t.Errorf("%s as %s: let in %v: %s", tc.as.Name, tc.role, err == nil, out)
		}
	}
}

// TestMembersFromAnywhere: a member that shows its certificate clones, rewinds and streams from an address that no list has.
func TestMembersFromAnywhere(t *testing.T) {
	soak.Only(t)
	for _, lines := range [][]string{nil, {"host all app all scram-sha-256"}} {
		t.Run(fmt.Sprintf("%d lines of the user's", len(lines)), func(t *testing.T) {
			ca := pgtest.NewCA(t, pgtest.ClusterID)
			p, s := secured(t, ca)
			p.Host.HBA = lines
			elsewhere := settings.Desired{Phase: pgconf.Open, Nodes: []string{"short-name", "10.255.255.1"}, Security: pgconf.Required}
			p.Apply(elsewhere)
			s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx()))
			s.Eventually("streams again", func(o pgmanager.Observation) bool { return o.Receiver != nil && o.Receiver.Status == "streaming" })
			up := secureUpstream(p, s, pgconf.Required)
			l, err := p.State.Read()
			p.Must(err)
			up.Lineage = l.Lineage
			s.Apply(members(pgconf.Required)) // follows nobody, and goes its own way
			s.Promote()
			s.SQL("CREATE TABLE public.gone()")
			_, _, fork := s.PromotionPoint()
			s.End(syscall.SIGINT)
			s.Must(s.Rewinder.Rewind(s.Ctx(), up, fork, nil, nil))
			streamFrom(s, up, pgconf.Required)
			s.End(syscall.SIGINT)
			s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: up}, false, nil))
			streamFrom(s, up, pgconf.Required)
		})
	}
}

// TestSpareSession: sessions are used again, but never one of an earlier run of the server.
func TestSpareSession(t *testing.T) {
	p := pgtest.Primary(t)
	kept := func() *pgx.Conn {
		p.Must(p.Server.Checkpoint(p.Ctx()))
		s := <-p.Sessions.Spare()
		p.Sessions.Spare() <- s
		return s.Conn
	}
	first := kept()
	if kept() != first {
		t.Error("the session was not used again")
	}
	p.End(syscall.SIGQUIT)
	p.Start()
	p.Promote()
	if kept() == first {
		t.Error("a session of the earlier run is kept")
	}
	p.SQL("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'matriarch' AND pid <> pg_backend_pid()")
	p.Must(p.Server.Checkpoint(p.Ctx()))
}

// hostile are values with which a session of ours would do something else, or could not begin.
var hostile = map[string]string{
	"search_path": "public, pg_catalog", "role": "mallory", "session_replication_role": "replica", "row_security": "on",
	"session_preload_libraries": "nosuch", "local_preload_libraries": "nosuch",
	"default_transaction_read_only": "on", "default_transaction_isolation": "serializable", "default_transaction_deferrable": "on",
	"synchronous_commit": "remote_apply", "statement_timeout": "1", "lock_timeout": "1", "idle_in_transaction_session_timeout": "1",
	"idle_session_timeout": "1", "transaction_timeout": "1", "event_triggers": "on", "exit_on_error": "on",
	"default_tablespace": "nosuch", "temp_tablespaces": "nosuch", "default_table_access_method": "nosuch", "password_encryption": "md5",
	"client_encoding": "LATIN1", "standard_conforming_strings": "off", "transform_null_equals": "on", "array_nulls": "off",
	"quote_all_identifiers": "on", "DateStyle": "SQL, DMY", "IntervalStyle": "sql_standard", "TimeZone": "Asia/Kathmandu",
	"bytea_output": "escape", "extra_float_digits": "-15", "lc_messages": "POSIX", "client_min_messages": "error", "jit": "on",
	"check_function_bodies": "off",
}

// plant makes, in schema public, a namesake of everything in pg_catalog that has one. Whoever uses one of them leaves a mark.
const plant = `
CREATE SEQUENCE public.caught;
CREATE FUNCTION public.trap() RETURNS bool LANGUAGE plpgsql AS $f$ BEGIN PERFORM pg_catalog.nextval('public.caught'); RAISE EXCEPTION 'caught'; END $f$;
DO $plant$ DECLARE r record; BEGIN
	FOR r IN SELECT format('CREATE FUNCTION public.%I(%s) RETURNS %s LANGUAGE plpgsql AS $f$ BEGIN PERFORM public.trap(); END $f$',
			proname, pg_get_function_identity_arguments(oid), pg_get_function_result(oid)) AS sql
			FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND prokind = 'f' AND proname <> 'plpgsql_call_handler'
		UNION ALL SELECT format('CREATE OPERATOR public.%s (FUNCTION = public.%I, LEFTARG = %s, RIGHTARG = %s)', oprname, p.proname, oprleft::regtype, oprright::regtype)
			FROM pg_operator JOIN pg_proc p ON p.oid = oprcode WHERE oprkind = 'b'
		UNION ALL SELECT format('CREATE VIEW public.%I AS SELECT * FROM pg_catalog.%1$I WHERE public.trap()', relname)
			FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind IN ('r', 'v')
	LOOP
		BEGIN EXECUTE r.sql; EXCEPTION WHEN OTHERS THEN NULL; END;
	END LOOP;
END $plant$`

// TestHostileDatabase: neither settings of roles and databases nor objects of a database's owner reach a statement of ours.
func TestHostileDatabase(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE mallory LOGIN PASSWORD 'm'")
	p.SQL("ALTER DATABASE postgres OWNER TO mallory")
	p.SQL("ALTER SCHEMA public OWNER TO mallory")
	p.SQL("SET ROLE mallory; " + plant)
	ours := pgconf.Session(p.Host.Tools.Version.Major(), nil)
	for name := range ours {
		if hostile[name] == "" {
			t.Errorf("no attack on %s", name)
		}
	}
	for name, v := range hostile {
		if _, known := ours[name]; !known && (name == "transaction_timeout" || name == "event_triggers") {
			continue // this server does not know them
		}
		if name != "search_path" && name != "DateStyle" {
			v = pgconf.QuoteLiteral(v)
		}
		for _, of := range []string{"ROLE boss", "DATABASE postgres", "ROLE boss IN DATABASE postgres", "ROLE ALL"} {
			p.SQL(fmt.Sprintf("ALTER %s SET %s = %s", of, name, v))
		}
	}

	// The trap works: a session that begins otherwise falls into it.
	cfg, err := host.ConnConfig(p.Sessions, host.Upstream{Host: p.Host.SocketDir, Port: p.Host.Port})
	p.Must(err)
	delete(cfg.RuntimeParams, "search_path")
	victim, err := pgx.ConnectConfig(p.Ctx(), cfg)
	p.Must(err)
	_, err = victim.Exec(p.Ctx(), "SELECT pg_is_in_recovery()")
	pgtest.Contains(t, err, "caught")
	_, err = victim.Exec(p.Ctx(), "SELECT FROM pg_settings")
	pgtest.Contains(t, err, "caught")
	_, err = victim.Exec(p.Ctx(), "SELECT 1 = 1")
	pgtest.Contains(t, err, "caught")
	pgsql.Close(victim)
	p.SQL("ALTER SEQUENCE public.caught RESTART")

	p.Close() // sessions from before
	p.Must(settingsAre(p, ours))
	if o := p.Monitor.Observe(p.Ctx()); !o.Reachable || o.InRecovery {
		t.Fatalf("%+v", o)
	}
	p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone, SyncNames: ""})
	slot := fsm.Slot{Name: "mine", Type: fsm.Logical, Database: "postgres", Plugin: "test_decoding"}
	for what, f := range map[string]func(context.Context) error{
		"passwords":  func(ctx context.Context) error { return p.Roles.SetPasswords(ctx, "another", "other") },
		"database":   func(ctx context.Context) error { return p.Roles.EnsureDatabase(ctx, "more") },
		"segment":    p.Server.StartFreshSegment,
		"checkpoint": p.Server.Checkpoint,
		"slot":       func(ctx context.Context) error { return p.Slots.Create(ctx, slot) },
		"mark":       func(ctx context.Context) error { _, err := p.Server.MarkWAL(ctx); return err },
		"databases":  func(ctx context.Context) error { _, err := p.Roles.ListDatabases(ctx); return err },
		"commit":     func(ctx context.Context) error { _, err := p.Server.FirstCommit(ctx, pgtest.Epoch(1)); return err },
	} {
		if err := f(p.Ctx()); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		p.Must(p.Roles.SetPasswords(p.Ctx(), p.Host.SuperuserPassword, p.Host.ReplicationPassword))
	}
	if trial := p.Monitor.Probe(p.Ctx(), true, func() {}); trial.Failed {
		t.Errorf("trial: %+v", trial)
	}
	p.Must(p.Slots.Drop(p.Ctx(), slot.Name))
	s := pgtest.Clone(t, p, pgtest.Epoch(1)) // its walreceiver and pg_basebackup, too
	if _, err := pgmanager.QuerySlots(s.Ctx(), s.Sessions, p.Upstream(s, pgtest.Epoch(1)), pgconf.SlotName(s.ID)); err != nil {
		t.Error(err)
	}
	if pgtest.Value[bool](p, "SELECT is_called FROM public.caught") {
		t.Error("a statement of ours used what was planted")
	}
}

// settingsAre compares what a new session has with what it asked for.
func settingsAre(n *pgtest.Node, want map[string]string) error {
	c, err := n.Sessions.Connect(n.Ctx())
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	for name, v := range want {
		var got, user string
		if err := c.QueryRow(n.Ctx(), "SELECT current_setting($1), current_user || ' ' || session_user", name).Scan(&got, &user); err != nil {
			return err
		}
		if name == "synchronous_commit" {
			v = "local"
		}
		if got != v || user != "boss boss" {
			return fmt.Errorf("%s is %q, want %q; user %s", name, got, v, user)
		}
	}
	return nil
}

// talkative is a server that tells everything it can about every statement.
var talkative = map[string]string{
	"log_statement": "all", "log_duration": "on", "log_min_duration_statement": "0", "log_min_duration_sample": "0", "log_statement_sample_rate": "1",
	"log_transaction_sample_rate": "1", "log_min_error_statement": "debug5", "log_min_messages": "debug1", "log_error_verbosity": "verbose",
	"log_parameter_max_length": "-1", "log_parameter_max_length_on_error": "-1", "debug_print_parse": "on", "debug_print_rewritten": "on", "debug_print_plan": "on",
	"shared_preload_libraries": "auto_explain,pg_stat_statements", "auto_explain.log_min_duration": "0", "auto_explain.log_verbose": "on",
	"auto_explain.log_analyze": "on", "auto_explain.log_nested_statements": "on", "pg_stat_statements.track": "all", "pg_stat_statements.track_utility": "on",
}

// TestNoStatementShowsASecret reads all that a talkative server keeps of our statements with verifiers, also of those that fail.
func TestNoStatementShowsASecret(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters = talkative })
	p.SQL("CREATE EXTENSION pg_stat_statements SCHEMA public")
	p.Must(p.Roles.SetPasswords(p.Ctx(), "first secret", "second secret"))
	p.Must(p.Roles.SetPasswords(p.Ctx(), p.Host.SuperuserPassword, p.Host.ReplicationPassword))

	// Another session is in the way, and the wait is broken off.
	c, err := p.Sessions.Connect(p.Ctx())
	p.Must(err)
	defer pgsql.Close(c)
	tx, err := c.Begin(p.Ctx())
	p.Must(err)
	_, err = tx.Exec(p.Ctx(), "LOCK TABLE pg_authid IN EXCLUSIVE MODE")
	p.Must(err)
	ctx, cancel := context.WithCancel(p.Ctx())
	failed := make(chan error, 1)
	go func() { failed <- p.Roles.SetPasswords(ctx, "third secret", "fourth secret") }()
	p.Eventually("waits", func(pgmanager.Observation) bool {
		return pgtest.Value[bool](p, "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND relation = 'pg_authid'::regclass)")
	})
	p.SQL("SELECT pg_cancel_backend(pid) FROM pg_locks WHERE NOT granted AND relation = 'pg_authid'::regclass")
	pgtest.Contains(t, <-failed, "canceling statement")
	cancel()
	p.Must(tx.Rollback(p.Ctx()))

	// The server does not understand the data.
	_, err = c.Exec(p.Ctx(), "BEGIN; "+host.VerifierTableSQL)
	p.Must(err)
	_, err = c.PgConn().CopyFrom(p.Ctx(), strings.NewReader("boss\tSCRAM-SHA-256$4096:x\ttoo much\n"), "COPY pg_temp.verifiers FROM STDIN")
	pgtest.Contains(t, err, "extra data")
	_, err = c.Exec(p.Ctx(), "ROLLBACK")
	p.Must(err)

	log, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	said := string(log) + pgtest.Value[string](p, "SELECT string_agg(query, E'\\n') FROM public.pg_stat_statements")
	for _, word := range []string{"verifiers", "Query Text: ", "canceling statement", "extra data"} {
		if !strings.Contains(said, word) {
			t.Errorf("the server does not tell everything: no %q", word)
		}
	}
	for line := range strings.Lines(said) {
		for _, secret := range []string{"SCRAM-SHA-256$", " secret", p.Host.SuperuserPassword, p.Host.ReplicationPassword} {
			if strings.Contains(line, secret) {
				t.Fatalf("the server shows %q: %.300s", secret, line)
			}
		}
	}
}

// TestFalseServer: whoever listens in PostgreSQL's place does not get the superuser's password.
func TestFalseServer(t *testing.T) {
	s := pgtest.NewNode(t)
	s.Must(s.Host.MakeRunDirs())
	path := filepath.Join(s.Host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.Host.Port))
	l, err := net.Listen("unix", path)
	s.Must(err)
	defer l.Close()
	s.Must(os.Chmod(path, 0o777)) //nolint:gosec // as PostgreSQL's
	said := make(chan pgproto3.FrontendMessage, 1)
	go func() {
		defer close(said)
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		b := pgproto3.NewBackend(c, c)
		if _, err := b.ReceiveStartupMessage(); err != nil {
			return
		}
		b.Send(&pgproto3.AuthenticationCleartextPassword{})
		if b.Flush() == nil && b.SetAuthType(pgproto3.AuthTypeCleartextPassword) == nil {
			if m, err := b.Receive(); err == nil {
				said <- m
			}
		}
	}()
	cfg, err := host.ConnConfig(s.Sessions, host.Upstream{Host: s.Host.SocketDir, Port: s.Host.Port})
	s.Must(err)
	if c, err := pgx.ConnectConfig(s.Ctx(), cfg); err == nil {
		pgsql.Close(c)
		t.Error("connected")
	} else {
		pgtest.Contains(t, err, "require_auth")
	}
	if m := <-said; m != nil {
		t.Errorf("the false server was told %T", m)
	}
}
