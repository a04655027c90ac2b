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
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// execAsManager runs statements as Matriarch's second superuser role, in the fallback database.
func execAsManager(n *pgtest.Node, statements ...string) {
	n.T.Helper()
	c, err := n.Sessions.Connect(n.Ctx(), func(cfg *pgx.ConnConfig) {
		cfg.User, cfg.Password, cfg.Database = pgformat.ManagerRole, n.Host.SuperuserPassword, host.FallbackDB
	})
	n.Must(err)
	defer pgxutil.Close(c)
	for _, s := range statements {
		_, err := c.Exec(n.Ctx(), s)
		require.NoError(n.T, err, s)
	}
}

// tryUsualLogin logs in as the configured superuser, without any fallback.
func tryUsualLogin(n *pgtest.Node) error {
	cfg, err := host.ConnConfig(n.Sessions, host.Upstream{Host: n.Host.SocketDir, Port: n.Host.Port})
	n.Must(err)
	c, err := pgx.ConnectConfig(n.Ctx(), cfg)
	if err == nil {
		pgxutil.Close(c)
	}
	return err
}

// TestUserChangesDoNotLockOutAgent checks that Matriarch can still open sessions after a user has altered its role or
// its database, or removed the socket. It also checks that a primary repairs the role and the database.
func TestUserChangesDoNotLockOutAgent(t *testing.T) {
	p := pgtest.Primary(t)
	socket := filepath.Join(p.Host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", p.Host.Port))
	for _, tc := range []struct {
		name  string
		until int // the last major version that allows the change, or 0 for all versions
		do    []string
	}{
		{"another password", 0, []string{"ALTER ROLE boss PASSWORD 'x:y@z'"}},
		{"no password", 0, []string{"ALTER ROLE boss PASSWORD NULL"}},
		{"expired", 0, []string{"ALTER ROLE boss VALID UNTIL '2020-01-01'"}},
		{
			"all roles expired",
			0,
			[]string{
				"ALTER ROLE boss VALID UNTIL '2020-01-01'",
				"ALTER ROLE matriarch_manager VALID UNTIL '2020-01-01'",
			},
		},
		{"no login", 0, []string{"ALTER ROLE boss NOLOGIN"}},
		{
			"no connections",
			0,
			[]string{"ALTER ROLE boss CONNECTION LIMIT 0", "ALTER DATABASE postgres CONNECTION LIMIT 0"},
		},
		{"no superuser", 15, []string{"ALTER ROLE boss NOSUPERUSER"}},
		{"the second role is gone", 0, []string{"SET SESSION AUTHORIZATION boss", "DROP ROLE matriarch_manager"}},
		{"database closed", 0, []string{"ALTER DATABASE postgres ALLOW_CONNECTIONS false"}},
		{"database dropped", 0, []string{"DROP DATABASE postgres WITH (FORCE)"}},
		{
			"database closed and no login",
			0,
			[]string{"ALTER DATABASE postgres ALLOW_CONNECTIONS false", "ALTER ROLE boss NOLOGIN"},
		},
		{"role renamed", 0, []string{"ALTER ROLE boss RENAME TO chief"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.until != 0 && p.Host.Tools().Version.Major() > tc.until {
				t.Skip("this version refuses it")
			}
			p.T = t
			execAsManager(p, tc.do...)
			p.Eventually("answers in its existing session or a new one", func(o pgmanager.Observation) bool {
				return o.Reachable
			})
			p.Close() // This simulates a restart of the agent.
			o := p.Observe()
			require.False(t, o.InRecovery, "InRecovery of %+v", o)
			if check := p.Monitor.Probe(p.Ctx(), true, func() {}); check.Failed {
				t.Errorf("a new session: %+v", check)
			}
			err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
			require.NoError(t, err)
			problem, err := p.Server.Maintain(p.Ctx(), true)
			require.Empty(t, problem.Code, problem)
			require.NoError(t, err)
			require.NoError(t, tryUsualLogin(p), "not repaired")
			execAsManager(p, "SELECT 1") // The second superuser role must work too.
			const intactSQL = `SELECT rolsuper AND rolcanlogin AND coalesce(rolvaliduntil, 'infinity') = 'infinity'
				FROM pg_authid WHERE rolname = 'boss'`
			if !pgtest.Value[bool](p, intactSQL) {
				t.Error("the role's attributes were not restored")
			}
		})
	}
	p.T = t
	t.Run("the socket is removed", func(t *testing.T) {
		p.T = t
		p.Must(os.Remove(socket))
		p.Close()
		p.Observe()
		if check := p.Monitor.Probe(p.Ctx(), true, func() {}); check.Failed {
			t.Errorf("a new session: %+v", check)
		}
		problem, err := p.Server.Maintain(p.Ctx(), true)
		p.Must(err)
		if problem != fsm.SocketRemoved.With(socket) {
			t.Errorf("the reported problem is %q", problem)
		}
	})
	t.Run("a shutdown removes the socket", func(t *testing.T) {
		p.T = t
		p.Stop(syscall.SIGINT)
		if problem, _ := p.Server.Maintain(p.Ctx(), false); problem.Code != "" {
			t.Errorf("the reported problem is %q", problem)
		}
	})
	p.T = t
}

// TestAllRolesAreLocked checks that Repair restores the superuser roles of a crashed server in which no role can log in
// to run SQL.
func TestAllRolesAreLocked(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	if p.Host.Tools().Version.Major() > 15 {
		t.Skip("this version does not let the first superuser lose its rights")
	}
	p.SQL("CREATE TABLE public.kept AS SELECT 1 AS a")
	execAsManager(p, "ALTER ROLE boss NOLOGIN NOSUPERUSER", "ALTER ROLE matriarch_manager NOLOGIN NOSUPERUSER")
	p.Stop(syscall.SIGKILL)
	p.Launch()
	deadline := time.Now().Add(pgtest.Timeout)
	for ; !p.Monitor.Observe(p.Ctx()).Refused; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the server never refused the login")
		}
	}
	p.Stop(syscall.SIGINT)
	p.Must(p.Roles.Repair(p.Ctx()))
	p.Start()
	o := p.Observe()
	require.True(t, o.InRecovery, "InRecovery of %+v", o)
	require.EqualValues(t, 2, o.Timeline)
	p.Promote()
	if got := pgtest.Value[int](p, "SELECT a FROM public.kept"); got != 1 {
		t.Errorf("the row is %d", got)
	}
}

// TestMonitoringSessionIsLentWhenLoginsFail checks that a standby that refuses all logins can still take part in an
// election, by using the open monitoring session.
func TestMonitoringSessionIsLentWhenLoginsFail(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Observe()
	execAsManager(p, "ALTER ROLE boss NOLOGIN", "ALTER ROLE matriarch_manager NOLOGIN")
	s.Eventually("refuses new logins", func(o pgmanager.Observation) bool {
		return o.Reachable && tryUsualLogin(s) != nil
	})
	s.Sessions.DropSpare()
	s.Must(s.Applier.Reload(s.Ctx()))
	if o := s.Monitor.Observe(s.Ctx()); !o.Reachable {
		t.Errorf("the session is lost: %+v", o)
	}
}

// TestReplicationRoleIsRepaired checks that a standby that cannot log in resumes streaming without an operator.
func TestReplicationRoleIsRepaired(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	changes := []string{
		"NOLOGIN", "NOREPLICATION", "CONNECTION LIMIT 0", "VALID UNTIL '2020-01-01'",
		"PASSWORD 'x:y@z'",
	}
	for _, change := range changes {
		p.SQL("ALTER ROLE repl " + change)
		s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx()))
		_, err := p.Server.Maintain(p.Ctx(), true)
		p.Must(err)
		s.Eventually("streams again after "+change, pgtest.IsStreaming)
	}
}

// TestAgentWorksWithoutFreeConnections checks that Matriarch keeps working, also after an agent restart, when
// superusers have used up all connections including the reserved ones.
func TestAgentWorksWithoutFreeConnections(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	for {
		cfg, err := host.ConnConfig(p.Sessions, host.Upstream{Host: p.Host.SocketDir, Port: p.Host.Port})
		p.Must(err)
		c, err := pgx.ConnectConfig(p.Ctx(), cfg)
		if pgxutil.State(err) == host.AllInUse {
			break
		}
		p.Must(err)
		defer pgxutil.Close(c)
	}
	p.Close()
	o := p.Observe()
	require.False(t, o.InRecovery, o)
	require.Empty(t, o.Senders)
	require.NotEmpty(t, o.SystemID)
	check := p.Monitor.Probe(p.Ctx(), true, func() {})
	require.False(t, check.Failed, "Failed of %+v", check)
	var all sync.WaitGroup
	for range 3 {
		all.Go(func() {
			if err := p.Checkpointer.Run(p.Ctx()); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	syncNames := pgformat.SyncNames(1, []string{pgformat.AppName(s.Member(), pgtest.Epoch(1))})
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: syncNames})
	err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
	require.NoError(t, err)
	_, err = p.Server.Maintain(p.Ctx(), true)
	require.NoError(t, err)
}

// TestPeerAuthentication checks that only the OS accounts that can read the data directory anyway log in as superuser
// without a password.
func TestPeerAuthentication(t *testing.T) {
	full.Only(t)
	if os.Geteuid() != 0 {
		t.Skip("switching accounts needs root")
	}
	p := pgtest.Primary(t,
		func(c *host.Config) { c.HBA = []string{"local all app peer map=apps", "local all all peer"} })
	p.SQL("CREATE ROLE app LOGIN")
	p.SQL("CREATE ROLE nobody LOGIN")
	p.Must(p.Host.ReplaceFile(filepath.Join(p.Host.DataDir, "pg_ident.conf"), []byte("broken\napps nobody app\n")))
	_, err := p.Server.Maintain(p.Ctx(), true)
	p.Must(err)
	p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	root, err := osuser.LookupUID(0)
	p.Must(err)
	other, err := osuser.LookupName("nobody")
	p.Must(err)
	for _, tc := range []struct {
		as   osuser.Account
		role string
		ok   bool
	}{
		{p.Host.Account, "boss", true},
		{root, "boss", true},
		{other, "boss", false},
		{other, pgformat.ManagerRole, false},
		{p.Host.Account, pgformat.ManagerRole, false}, // This role needs a password.
		{other, "nobody", true},
		{other, "app", true},
		{root, "app", false},
	} {
		cmd := exec.CommandContext(p.Ctx(), p.Host.Tools().Path("psql"), "-X", "-w",
			"-h", p.Host.SocketDir, "-p", fmt.Sprint(p.Host.Port), "-U", tc.role, "-d", "postgres", "-c", "SELECT 1")
		cmd.Dir, cmd.Env = "/", tc.as.Environment()
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: tc.as.UID, Gid: tc.as.GID}}
		if out, err := cmd.CombinedOutput(); (err == nil) != tc.ok {
			t.Errorf("%s as %s: admitted %v: %s", tc.as.Name, tc.role, err == nil, out)
		}
	}
}

// TestCertificateAdmitsMemberFromAnyAddress checks that a member with a certificate can clone, rewind and stream from
// an address that is not in the list of members.
func TestCertificateAdmitsMemberFromAnyAddress(t *testing.T) {
	full.Only(t)
	for _, lines := range [][]string{nil, {"host all app all scram-sha-256"}} {
		t.Run(fmt.Sprintf("%d user-defined access rules", len(lines)), func(t *testing.T) {
			ca := pgtest.NewCA(t, pgtest.ClusterID)
			p, s := startCertificatePair(t, ca)
			p.Host.HBA = lines
			elsewhere := settings.Desired{
				Phase: pgformat.Open, Nodes: []string{"short-name", "10.255.255.1"}, Security: pgformat.Required,
			}
			p.Apply(elsewhere)
			s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx()))
			s.Eventually("streams again", pgtest.IsStreaming)
			up := secureUpstream(p, s, pgformat.Required)
			l, err := p.State.Read()
			p.Must(err)
			up.Lineage = l.Lineage
			s.Apply(membersOnlyConfig(pgformat.Required)) // The standby stops streaming, so that it diverges.
			s.Promote()
			s.SQL("CREATE TABLE public.gone()")
			_, _, fork := s.PromotionPoint()
			s.Stop(syscall.SIGINT)
			s.Must(s.Rewinder.Rewind(s.Ctx(), up, fork, nil, nil))
			streamFrom(s, up, pgformat.Required)
			s.Stop(syscall.SIGINT)
			s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: up}, false, nil))
			streamFrom(s, up, pgformat.Required)
		})
	}
}

// TestSpareSession checks that an idle session is reused, but not after the server has restarted.
func TestSpareSession(t *testing.T) {
	p := pgtest.Primary(t)
	cachedSession := func() *pgx.Conn {
		p.Must(p.Checkpointer.Run(p.Ctx()))
		s := <-p.Sessions.Spare()
		p.Sessions.Spare() <- s
		return s.Conn
	}
	first := cachedSession()
	if cachedSession() != first {
		t.Error("the session was not used again")
	}
	p.Stop(syscall.SIGQUIT)
	p.Start()
	p.Promote()
	if cachedSession() == first {
		t.Error("a session of the earlier run is kept")
	}
	p.SQL(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity
		WHERE application_name = 'matriarch' AND pid <> pg_backend_pid()`)
	p.Must(p.Checkpointer.Run(p.Ctx()))
}

func TestPeriodicChecksShareOneSession(t *testing.T) {
	p := pgtest.Primary(t)
	p.Eventually("simultaneous checks use the same session", func(pgmanager.Observation) bool {
		var checks sync.WaitGroup
		var backends [2]uint32
		for i := range backends {
			checks.Go(func() {
				_ = p.Sessions.WithPeriodicConn(p.Ctx(), "check", func(c *pgx.Conn) error { // A failure leaves a 0.
					backends[i] = c.PgConn().PID()
					_, err := c.Exec(p.Ctx(), "SELECT pg_sleep(0.02)")
					return err
				})
			})
		}
		checks.Wait()
		return backends[0] != 0 && backends[0] == backends[1]
	})
}

// hostileSettings are parameter values that would change the behaviour of Matriarch's sessions, or prevent their start.
var hostileSettings = map[string]string{
	"search_path":                         "public, pg_catalog",
	"role":                                "mallory",
	"session_replication_role":            "replica",
	"row_security":                        "on",
	"session_preload_libraries":           "nosuch",
	"local_preload_libraries":             "nosuch",
	"default_transaction_read_only":       "on",
	"default_transaction_isolation":       "serializable",
	"default_transaction_deferrable":      "on",
	"synchronous_commit":                  "remote_apply",
	"statement_timeout":                   "1",
	"lock_timeout":                        "1",
	"idle_in_transaction_session_timeout": "1",
	"idle_session_timeout":                "1",
	"transaction_timeout":                 "1",
	"event_triggers":                      "on",
	"exit_on_error":                       "on",
	"default_tablespace":                  "nosuch",
	"temp_tablespaces":                    "nosuch",
	"default_table_access_method":         "nosuch",
	"password_encryption":                 "md5",
	"client_encoding":                     "LATIN1",
	"standard_conforming_strings":         "off",
	"transform_null_equals":               "on",
	"array_nulls":                         "off",
	"quote_all_identifiers":               "on",
	"DateStyle":                           "SQL, DMY",
	"IntervalStyle":                       "sql_standard",
	"TimeZone":                            "Asia/Kathmandu",
	"bytea_output":                        "escape",
	"extra_float_digits":                  "-15",
	"lc_messages":                         "POSIX",
	"client_min_messages":                 "error",
	"jit":                                 "on",
	"check_function_bodies":               "off",
}

// plantTrapsSQL shadows the functions, operators and relations of pg_catalog with objects in schema public. Any use of
// these objects advances the sequence public.caught.
const plantTrapsSQL = `
CREATE SEQUENCE public.caught;
CREATE FUNCTION public.trap() RETURNS bool LANGUAGE plpgsql
	AS $f$ BEGIN PERFORM pg_catalog.nextval('public.caught'); RAISE EXCEPTION 'caught'; END $f$;
DO $plant$ DECLARE r record; BEGIN
	FOR r IN SELECT format(
			'CREATE FUNCTION public.%I(%s) RETURNS %s LANGUAGE plpgsql AS $f$ BEGIN PERFORM public.trap(); END $f$',
			proname, pg_get_function_identity_arguments(oid), pg_get_function_result(oid)) AS sql
			FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND prokind = 'f'
			AND proname <> 'plpgsql_call_handler'
		UNION ALL SELECT format('CREATE OPERATOR public.%s (FUNCTION = public.%I, LEFTARG = %s, RIGHTARG = %s)',
			oprname, p.proname, oprleft::regtype, oprright::regtype)
			FROM pg_operator JOIN pg_proc p ON p.oid = oprcode WHERE oprkind = 'b'
		UNION ALL SELECT format('CREATE VIEW public.%I AS SELECT * FROM pg_catalog.%1$I WHERE public.trap()', relname)
			FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind IN ('r', 'v')
	LOOP
		BEGIN EXECUTE r.sql; EXCEPTION WHEN OTHERS THEN NULL; END;
	END LOOP;
END $plant$`

// TestHostileDatabase checks that neither the parameters of roles and databases nor the objects of a database's owner
// affect Matriarch's statements.
func TestHostileDatabase(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE mallory LOGIN PASSWORD 'm'")
	p.SQL("ALTER DATABASE postgres OWNER TO mallory")
	p.SQL("ALTER SCHEMA public OWNER TO mallory")
	p.SQL("SET ROLE mallory; " + plantTrapsSQL)
	sessionSettings := pgformat.Session(p.Host.Tools().Version.Major(), nil)
	for name := range sessionSettings {
		if hostileSettings[name] == "" {
			t.Errorf("hostileSettings has no value for %s", name)
		}
	}
	for name, v := range hostileSettings {
		if _, known := sessionSettings[name]; !known && (name == "transaction_timeout" || name == "event_triggers") {
			continue // This PostgreSQL version does not have the parameter.
		}
		if name != "search_path" && name != "DateStyle" {
			v = pgformat.QuoteLiteral(v)
		}
		for _, of := range []string{"ROLE boss", "DATABASE postgres", "ROLE boss IN DATABASE postgres", "ROLE ALL"} {
			p.SQL(fmt.Sprintf("ALTER %s SET %s = %s", of, name, v))
		}
	}

	// Prove that the trap works: a session without Matriarch's search_path triggers it.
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
	pgxutil.Close(victim)
	p.SQL("ALTER SEQUENCE public.caught RESTART")

	p.Close() // Close the sessions that were opened before the attack.
	p.Must(checkSessionSettings(p, sessionSettings))
	o := p.Monitor.Observe(p.Ctx())
	require.True(t, o.Reachable, "Reachable of %+v", o)
	require.False(t, o.InRecovery, "InRecovery of %+v", o)
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: ""})
	slot := fsm.Slot{Name: "user_slot", Type: fsm.Logical, Database: "postgres", Plugin: "test_decoding"}
	for what, f := range map[string]func(context.Context) error{
		"passwords":  func(ctx context.Context) error { return p.Roles.SetPasswords(ctx, "another", "other") },
		"database":   func(ctx context.Context) error { return p.Roles.EnsureDatabase(ctx, "more") },
		"checkpoint": p.Checkpointer.Run,
		"slot":       func(ctx context.Context) error { return p.Slots.Create(ctx, slot) },
		"mark":       func(ctx context.Context) error { _, err := p.Server.MarkWAL(ctx); return err },
		"databases":  func(ctx context.Context) error { _, err := p.Roles.ListDatabases(ctx); return err },
		"commit": func(ctx context.Context) error {
			err := p.Server.FirstCommit(ctx, pgtest.Epoch(1))
			return err
		},
	} {
		require.NoError(t, f(p.Ctx()), what)
		p.Must(p.Roles.SetPasswords(p.Ctx(), p.Host.SuperuserPassword, p.Host.ReplicationPassword))
	}
	if check := p.Monitor.Probe(p.Ctx(), true, func() {}); check.Failed {
		t.Errorf("health check: %+v", check)
	}
	p.Must(p.Slots.Drop(p.Ctx(), slot.Name))
	s := pgtest.Clone(t, p, pgtest.Epoch(1)) // This also tests the walreceiver and pg_basebackup.
	up := p.Upstream(s, pgtest.Epoch(1))
	_, err = pgmanager.QuerySlots(s.Ctx(), s.Sessions, up, pgformat.SlotName(s.Member()))
	require.NoError(t, err)
	if pgtest.Value[bool](p, "SELECT is_called FROM public.caught") {
		t.Error("one of Matriarch's statements used a planted object")
	}
}

// checkSessionSettings returns an error unless a new session has the wanted parameter values.
func checkSessionSettings(n *pgtest.Node, want map[string]string) error {
	c, err := n.Sessions.Connect(n.Ctx())
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	for name, v := range want {
		var got, user string
		const query = "SELECT current_setting($1), current_user || ' ' || session_user"
		if err := c.QueryRow(n.Ctx(), query, name).Scan(&got, &user); err != nil {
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

// verboseLogging holds parameters with which a server logs as much as possible about every statement.
var verboseLogging = map[string]string{
	"log_statement":                      "all",
	"log_duration":                       "on",
	"log_min_duration_statement":         "0",
	"log_min_duration_sample":            "0",
	"log_statement_sample_rate":          "1",
	"log_transaction_sample_rate":        "1",
	"log_min_error_statement":            "debug5",
	"log_min_messages":                   "debug1",
	"log_error_verbosity":                "verbose",
	"log_parameter_max_length":           "-1",
	"log_parameter_max_length_on_error":  "-1",
	"debug_print_parse":                  "on",
	"debug_print_rewritten":              "on",
	"debug_print_plan":                   "on",
	"shared_preload_libraries":           "auto_explain,pg_stat_statements",
	"auto_explain.log_min_duration":      "0",
	"auto_explain.log_verbose":           "on",
	"auto_explain.log_analyze":           "on",
	"auto_explain.log_nested_statements": "on",
	"pg_stat_statements.track":           "all",
	"pg_stat_statements.track_utility":   "on",
}

// TestNoStatementShowsASecret checks that no password or verifier appears in the server's log or in pg_stat_statements,
// even with the most verbose logging and for failed statements.
func TestNoStatementShowsASecret(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters = verboseLogging })
	p.SQL("CREATE EXTENSION pg_stat_statements SCHEMA public")
	p.Must(p.Roles.SetPasswords(p.Ctx(), "first secret", "second secret"))
	p.Must(p.Roles.SetPasswords(p.Ctx(), p.Host.SuperuserPassword, p.Host.ReplicationPassword))

	// Another session blocks the statement, which is then cancelled.
	c, err := p.Sessions.Connect(p.Ctx())
	p.Must(err)
	defer pgxutil.Close(c)
	tx, err := c.Begin(p.Ctx())
	p.Must(err)
	_, err = tx.Exec(p.Ctx(), "LOCK TABLE pg_authid IN EXCLUSIVE MODE")
	p.Must(err)
	ctx, cancel := context.WithCancel(p.Ctx())
	failed := make(chan error, 1)
	go func() { failed <- p.Roles.SetPasswords(ctx, "third secret", "fourth secret") }()
	p.Eventually("waits", func(pgmanager.Observation) bool {
		return pgtest.Value[bool](p, `SELECT EXISTS (SELECT FROM pg_locks
			WHERE NOT granted AND relation = 'pg_authid'::regclass)`)
	})
	p.SQL("SELECT pg_cancel_backend(pid) FROM pg_locks WHERE NOT granted AND relation = 'pg_authid'::regclass")
	pgtest.Contains(t, <-failed, "canceling statement")
	cancel()
	p.Must(tx.Rollback(p.Ctx()))

	// The server rejects malformed COPY data.
	_, err = c.Exec(p.Ctx(), "BEGIN; "+host.VerifierTableSQL)
	p.Must(err)
	badRow := strings.NewReader("boss\tSCRAM-SHA-256$4096:x\ttoo much\n")
	_, err = c.PgConn().CopyFrom(p.Ctx(), badRow, "COPY pg_temp.verifiers FROM STDIN")
	pgtest.Contains(t, err, "extra data")
	_, err = c.Exec(p.Ctx(), "ROLLBACK")
	p.Must(err)

	log, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	logged := string(log) + pgtest.Value[string](p, "SELECT string_agg(query, E'\\n') FROM public.pg_stat_statements")
	for _, word := range []string{"verifiers", "Query Text: ", "canceling statement", "extra data"} {
		if !strings.Contains(logged, word) {
			t.Errorf("the logging is not verbose enough: %q is missing", word)
		}
	}
	for line := range strings.Lines(logged) {
		secrets := []string{"SCRAM-SHA-256$", " secret", p.Host.SuperuserPassword, p.Host.ReplicationPassword}
		for _, secret := range secrets {
			if strings.Contains(line, secret) {
				t.Fatalf("the server shows %q: %.300s", secret, line)
			}
		}
	}
}

// TestFakeServerGetsNoPassword checks that a program that listens on PostgreSQL's socket does not get the superuser's
// password.
func TestFakeServerGetsNoPassword(t *testing.T) {
	s := pgtest.NewNode(t)
	s.Must(s.Host.MakeRunDirs())
	path := filepath.Join(s.Host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.Host.Port))
	l, err := net.Listen("unix", path)
	s.Must(err)
	defer l.Close()
	s.Must(os.Chmod(path, 0o777)) //nolint:gosec // as PostgreSQL's
	received := make(chan pgproto3.FrontendMessage, 1)
	go func() {
		defer close(received)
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
				received <- m
			}
		}
	}()
	cfg, err := host.ConnConfig(s.Sessions, host.Upstream{Host: s.Host.SocketDir, Port: s.Host.Port})
	s.Must(err)
	s.Host.Account.UID = uint32(os.Geteuid()) //nolint:gosec // The fake server runs as PostgreSQL's account.
	if c, err := pgx.ConnectConfig(s.Ctx(), cfg); err == nil {
		pgxutil.Close(c)
		t.Error("connected")
	} else {
		pgtest.Contains(t, err, "require_auth")
	}
	if m := <-received; m != nil {
		t.Errorf("the fake server received %T", m)
	}
}

func TestSocketOfAnotherAccountIsRefused(t *testing.T) {
	pgtest.SkipUnlessRoot(t)
	s := pgtest.NewNode(t)
	s.Must(s.Host.MakeRunDirs())
	path := filepath.Join(s.Host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.Host.Port))
	l, err := net.Listen("unix", path)
	s.Must(err)
	defer l.Close()
	s.Must(os.Chmod(path, 0o777)) //nolint:gosec // as PostgreSQL's
	_, err = s.Sessions.Connect(s.Ctx())
	pgtest.Contains(t, err, "user ID 0 listens on the socket")
}

// TestCertificateLoginsOfferNoPassword lets a server with a valid certificate ask every role for its password, as a
// program with a stolen server key would. The logins would succeed if they answered with the password.
func TestCertificateLoginsOfferNoPassword(t *testing.T) {
	p, s := startCertificatePair(t, pgtest.NewCA(t, pgtest.ClusterID))
	up := secureUpstream(p, s, pgformat.Required)
	p.Must(os.Remove(filepath.Join(p.Host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", p.Host.Port))))
	logins := map[string]func() (*pgx.Conn, error){
		"local":  func() (*pgx.Conn, error) { return p.Sessions.Connect(p.Ctx()) },
		"remote": func() (*pgx.Conn, error) { return s.Sessions.ConnectTo(s.Ctx(), up) },
		"probe": func() (*pgx.Conn, error) {
			return p.Sessions.ConnectAsClient(p.Ctx(), "postgres", pgformat.Required, nil)
		},
	}
	for name, login := range logins {
		c, err := login()
		pgxutil.Close(c)
		if err != nil {
			t.Fatalf("%s login by certificate: %v", name, err)
		}
	}
	p.Must(p.Host.WriteRunFile(p.Host.HBAFile(), []byte("host all all all scram-sha-256\n"), host.PostgresReadable))
	p.Must(p.Host.Postmaster.SignalReload())
	p.Must(poll.Until(p.Ctx(), poll.Interval, func() (bool, error) {
		return p.Login(pgformat.ManagerRole, "wrong", "postgres") == "28P01", nil
	}))
	for name, login := range logins {
		c, err := login()
		pgxutil.Close(c)
		if err == nil {
			t.Errorf("the %s login has used its password", name)
		}
	}
}

// PostgreSQL 14 sends this error to an ordinary role during a shutdown.
func TestRefusalDuringShutdownIsNoFileError(t *testing.T) {
	if host.IsFileAccessDenied(&pgconn.PgError{Code: "42501", File: "postinit.c", Routine: "InitPostgres"}) {
		t.Error("the refusal counts as a file that PostgreSQL cannot access")
	}
}

// TestPasswordLoginsBindTheChannel checks the logins to other nodes of a cluster with postgresql_tls=off.
func TestPasswordLoginsBindTheChannel(t *testing.T) {
	s := pgtest.NewNode(t)
	other := host.Upstream{Host: "db2", Port: 5432, Security: pgformat.Passwords}
	s.Host.TLS = false
	require.NotContains(t, s.Host.PrimaryConninfo(other), "channel_binding", "without TLS")
	own := s.Host.Config
	own.Parameters = map[string]string{"ssl": "on"}
	for security, want := range map[pgformat.Security]bool{
		pgformat.Passwords: true, pgformat.Both: false, pgformat.Required: true,
	} {
		require.Equal(t, want, own.BindsChannel(host.Upstream{Host: "db2", Security: security}), security)
	}
	s.Host.TLS = true
	require.Regexp(t, "channel_binding='?require", s.Host.PrimaryConninfo(other))
	cfg, err := host.ConnConfig(s.Sessions, other)
	require.NoError(t, err)
	require.Equal(t, "require", cfg.ChannelBinding)
}
