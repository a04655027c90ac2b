package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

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
	turn.Take(t, 3, strangers...)
	p := primary(t)
	p.sql("CREATE ROLE mallory LOGIN PASSWORD 'm'")
	p.sql("ALTER DATABASE postgres OWNER TO mallory")
	p.sql("ALTER SCHEMA public OWNER TO mallory")
	p.sql("SET ROLE mallory; " + plant)
	ours := pgconf.Session(p.tools.Version.Major(), nil)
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
			p.sql(fmt.Sprintf("ALTER %s SET %s = %s", of, name, v))
		}
	}

	// The trap works: a session that begins otherwise falls into it.
	cfg, err := p.connConfig(Upstream{Host: p.cfg.SocketDir, Port: p.cfg.Port})
	p.must(err)
	delete(cfg.RuntimeParams, "search_path")
	victim, err := pgx.ConnectConfig(p.ctx(), cfg)
	p.must(err)
	_, err = victim.Exec(p.ctx(), "SELECT pg_is_in_recovery()")
	contains(t, err, "caught")
	_, err = victim.Exec(p.ctx(), "SELECT FROM pg_settings")
	contains(t, err, "caught")
	_, err = victim.Exec(p.ctx(), "SELECT 1 = 1")
	contains(t, err, "caught")
	closeConn(victim)
	p.sql("ALTER SEQUENCE public.caught RESTART")

	p.Close() // sessions from before
	p.must(settingsAre(p, ours))
	if o := p.Observe(p.ctx()); !o.Reachable || o.InRecovery {
		t.Fatalf("%+v", o)
	}
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: ""})
	slot := fsm.Slot{Name: "mine", Type: fsm.Logical, Database: "postgres", Plugin: "test_decoding"}
	for what, f := range map[string]func(context.Context) error{
		"passwords":  func(ctx context.Context) error { return p.SetPasswords(ctx, "another", "other") },
		"database":   func(ctx context.Context) error { return p.EnsureDatabase(ctx, "more") },
		"segment":    p.FreshSegment,
		"checkpoint": p.Checkpoint,
		"slot":       func(ctx context.Context) error { return p.CreateSlot(ctx, slot) },
		"mark":       func(ctx context.Context) error { _, err := p.Mark(ctx); return err },
		"databases":  func(ctx context.Context) error { _, err := p.Databases(ctx); return err },
		"commit":     func(ctx context.Context) error { _, err := p.FirstCommit(ctx, epoch(1)); return err },
	} {
		if err := f(p.ctx()); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		p.must(p.SetPasswords(p.ctx(), p.cfg.SuperuserPassword, p.cfg.ReplicationPassword))
	}
	if trial := p.Try(p.ctx(), true, func() {}); trial.Failed {
		t.Errorf("trial: %+v", trial)
	}
	p.must(p.DropReplicationSlot(p.ctx(), slot.Name))
	s := clone(t, p, epoch(1)) // its walreceiver and pg_basebackup, too
	if _, err := s.SlotsOf(s.ctx(), p.upstream(s, epoch(1)), pgconf.SlotName(s.id)); err != nil {
		t.Error(err)
	}
	if value[bool](p, "SELECT is_called FROM public.caught") {
		t.Error("a statement of ours used what was planted")
	}
}

// settingsAre compares what a new session has with what it asked for.
func settingsAre(n *node, want map[string]string) error {
	c, err := n.Connect(n.ctx())
	if err != nil {
		return err
	}
	defer closeConn(c)
	for name, v := range want {
		var got, user string
		if err := c.QueryRow(n.ctx(), "SELECT current_setting($1), current_user || ' ' || session_user", name).Scan(&got, &user); err != nil {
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
	turn.Take(t, 3, strangers...)
	p := primary(t, func(c *Config) { c.Parameters = talkative })
	p.sql("CREATE EXTENSION pg_stat_statements SCHEMA public")
	p.must(p.SetPasswords(p.ctx(), "first secret", "second secret"))
	p.must(p.SetPasswords(p.ctx(), p.cfg.SuperuserPassword, p.cfg.ReplicationPassword))

	// Another session is in the way, and the wait is broken off.
	c, err := p.Connect(p.ctx())
	p.must(err)
	defer closeConn(c)
	tx, err := c.Begin(p.ctx())
	p.must(err)
	_, err = tx.Exec(p.ctx(), "LOCK TABLE pg_authid IN EXCLUSIVE MODE")
	p.must(err)
	ctx, cancel := context.WithCancel(p.ctx())
	failed := make(chan error, 1)
	go func() { failed <- p.SetPasswords(ctx, "third secret", "fourth secret") }()
	p.eventually("waits", func(Observation) bool {
		return value[bool](p, "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND relation = 'pg_authid'::regclass)")
	})
	p.sql("SELECT pg_cancel_backend(pid) FROM pg_locks WHERE NOT granted AND relation = 'pg_authid'::regclass")
	contains(t, <-failed, "canceling statement")
	cancel()
	p.must(tx.Rollback(p.ctx()))

	// The server does not understand the data.
	_, err = c.Exec(p.ctx(), "BEGIN; "+verifierTable)
	p.must(err)
	_, err = c.PgConn().CopyFrom(p.ctx(), strings.NewReader("boss\tSCRAM-SHA-256$4096:x\ttoo much\n"), "COPY pg_temp.verifiers FROM STDIN")
	contains(t, err, "extra data")
	_, err = c.Exec(p.ctx(), "ROLLBACK")
	p.must(err)

	log, err := os.ReadFile(p.cfg.LogFile)
	p.must(err)
	said := string(log) + value[string](p, "SELECT string_agg(query, E'\\n') FROM public.pg_stat_statements")
	for _, word := range []string{"verifiers", "Query Text: ", "canceling statement", "extra data"} {
		if !strings.Contains(said, word) {
			t.Errorf("the server does not tell everything: no %q", word)
		}
	}
	for line := range strings.Lines(said) {
		for _, secret := range []string{"SCRAM-SHA-256$", " secret", p.cfg.SuperuserPassword, p.cfg.ReplicationPassword} {
			if strings.Contains(line, secret) {
				t.Fatalf("the server shows %q: %.300s", secret, line)
			}
		}
	}
}

// TestFalseServer: whoever listens in PostgreSQL's place does not get the superuser's password.
func TestFalseServer(t *testing.T) {
	s := newNode(t)
	s.must(s.makeRunDirs())
	path := filepath.Join(s.cfg.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.cfg.Port))
	l, err := net.Listen("unix", path)
	s.must(err)
	defer l.Close()
	s.must(os.Chmod(path, 0o777)) //nolint:gosec // as PostgreSQL's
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
	cfg, err := s.connConfig(Upstream{Host: s.cfg.SocketDir, Port: s.cfg.Port})
	s.must(err)
	if c, err := pgx.ConnectConfig(s.ctx(), cfg); err == nil {
		closeConn(c)
		t.Error("connected")
	} else {
		contains(t, err, "require_auth")
	}
	if m := <-said; m != nil {
		t.Errorf("the false server was told %T", m)
	}
}

// TestLinksAreLeftAlone: a folder for PostgreSQL that is a link to something out of its account's reach stays as it is, and so does that.
func TestLinksAreLeftAlone(t *testing.T) {
	s := newNode(t)
	dir, err := os.MkdirTemp("/tmp", "ours-") // as root: root's on the whole way
	s.must(err)
	defer os.RemoveAll(dir)
	secret, link := filepath.Join(dir, "secret"), filepath.Join(dir, "log")
	key := filepath.Join(secret, "key")
	s.must(errors.Join(os.Chmod(dir, 0o755), os.MkdirAll(key, 0o700), os.Symlink(key, link), os.Chmod(secret, 0))) //nolint:gosec // all may enter
	if err := s.makeConfiguredDir(link, 0o755); err == nil {
		t.Error("made")
	}
	s.must(os.Chmod(secret, 0o700)) //nolint:gosec // to look into it
	st, err := os.Stat(key)
	s.must(err)
	if st.Mode().Perm() != 0o700 || account.Owner(st) != uint32(os.Geteuid()) {
		t.Errorf("changed: %v, uid %d", st.Mode(), account.Owner(st))
	}
}
