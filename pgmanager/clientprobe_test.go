package pgmanager_test

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

func probeAsClient(ctx context.Context, p *pgtest.Node) fsm.ProbeFailure {
	return p.ClientProbe.Run(ctx, "app", true, pgformat.Passwords, func(fsm.ProbeStep) {})
}

func TestClientProbe(t *testing.T) {
	p := pgtest.Primary(t)
	p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	p.SQL("CREATE DATABASE app")
	expectSuccess := func(when string) {
		t.Helper()
		if got := probeAsClient(p.Ctx(), p); !got.IsZero() {
			t.Fatalf("%s: %+v", when, got)
		}
	}
	expectSuccess("at first")

	const reset = "ALTER DATABASE app RESET ALL"
	for _, tc := range []struct {
		cause, cure string
		step        fsm.ProbeStep
		quote       string
	}{
		{"CONNECTION LIMIT 0", "ALTER DATABASE app CONNECTION LIMIT -1", fsm.ProbeLogin, "too many connections"},
		{"ALLOW_CONNECTIONS false", "ALTER DATABASE app ALLOW_CONNECTIONS true", fsm.ProbeLogin, "not currently"},
		{"RENAME TO other", "ALTER DATABASE other RENAME TO app", fsm.ProbeLogin, "does not exist"},
		{"SET session_preload_libraries = missing", reset, fsm.ProbeLogin, `could not access file "missing"`},
		{"SET default_transaction_read_only = on", reset, fsm.ProbeWrite, `transaction_read_only is "on"`},
	} {
		p.SQL("ALTER DATABASE app " + tc.cause)
		if got := probeAsClient(p.Ctx(), p); got.Step != tc.step || !strings.Contains(got.Error, tc.quote) {
			t.Errorf("%s: got %+v, want a failure in step %s that quotes %q", tc.cause, got, tc.step, tc.quote)
		}
		p.SQL(tc.cure)
		expectSuccess("after " + tc.cure)
	}

	// The probe sees settings that are too large for the monitoring session.
	p.SQL(`DO $$ BEGIN EXECUTE format('ALTER DATABASE app SET search_path = %s',
		(SELECT string_agg('s' || md5(i::text), ',') FROM generate_series(1, 2000) i)); END $$`)
	p.SQL("ALTER DATABASE app SET default_transaction_read_only = on")
	if got := probeAsClient(p.Ctx(), p); !got.IsDatabaseReadOnly {
		t.Errorf("in a read-only database with huge settings: %+v", got)
	}
	p.SQL(reset)

	// A setting of the probe's own role says nothing about applications, and Ensure removes it.
	for _, scope := range []string{"", " IN DATABASE app"} {
		p.SQL("ALTER ROLE " + pgformat.ProbeRole + scope + " SET default_transaction_read_only = on")
		if got := probeAsClient(p.Ctx(), p); got.Step != fsm.ProbeWrite || got.IsDatabaseReadOnly {
			t.Errorf("with a read-only role%s: %+v", scope, got)
		}
		p.Must(p.Roles.Ensure(p.Ctx()))
		expectSuccess("after the role was repaired")
	}

	// The probe gets CONNECT only once an application has it.
	p.SQL("REVOKE CONNECT ON DATABASE app FROM PUBLIC")
	for range 2 {
		if got := probeAsClient(p.Ctx(), p); !strings.Contains(got.Error, "permission denied for database") {
			t.Errorf("while every ordinary role is locked out: %+v", got)
		}
	}
	p.SQL("CREATE ROLE shop LOGIN; GRANT CONNECT ON DATABASE app TO shop")
	probeAsClient(p.Ctx(), p)
	expectSuccess("after an application got CONNECT")

	// The probe runs no function of the database's owner, and the consumer of a logical slot sees no message.
	inApp := func(sql string) (out string) {
		t.Helper()
		c, err := p.Sessions.ConnectToDatabase(p.Ctx(), "app")
		p.Must(err)
		defer c.Close(p.Ctx())
		results, err := c.PgConn().Exec(p.Ctx(), sql).ReadAll()
		p.Must(err)
		for _, row := range results[len(results)-1].Rows {
			out += string(row[0]) + "\n"
		}
		return out
	}
	inApp(`CREATE FUNCTION public.pg_logical_emit_message(bool, text, text) RETURNS int LANGUAGE sql AS 'SELECT 1/0';
		ALTER DATABASE app SET search_path = public, pg_catalog`)
	inApp("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
	expectSuccess("with a hostile search_path")
	const changes = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)"
	if got := inApp(changes); strings.Contains(got, "message") {
		t.Errorf("the slot has received:\n%s", got)
	}

	// The commit waits for synchronous standbys, and a cancelled wait is not a success.
	p.SQL("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
	p.SQL("SELECT pg_reload_conf()")
	p.Must(p.Server.ArmSynchronousCommit(p.Ctx()))
	ctx, cancel := context.WithCancel(p.Ctx())
	done := make(chan fsm.ProbeFailure, 1)
	go func() { done <- probeAsClient(ctx, p) }()
	const waiting = "SELECT count(*) = 1 FROM pg_stat_activity WHERE usename = $1 AND wait_event = 'SyncRep'"
	p.Eventually("the probe waits for a standby", func(pgmanager.Observation) bool {
		return pgtest.Value[bool](p, waiting, pgformat.ProbeRole)
	})
	cancel()
	if got := <-done; got.Step != fsm.ProbeWrite {
		t.Errorf("after the wait was cancelled: %+v", got)
	}
}

func TestUnreadableFilesAreAFault(t *testing.T) {
	p := pgtest.Primary(t)
	database := "base/" + pgtest.Value[string](p, "SELECT oid::text FROM pg_database WHERE datname = 'postgres'")
	for _, name := range []string{"global", "base", database, database + "/PG_VERSION", database + "/pg_filenode.map"} {
		path := p.Host.DataPath(name)
		p.Must(os.Chmod(path, 0))
		check := p.Monitor.Probe(p.Ctx(), true, func() {})
		p.Must(os.Chmod(path, 0o700))
		fault := decide.Diagnose(decide.HealthSigns{Running: true, Primary: true, Check: check}, "")
		if !fault.Is(fsm.FaultUnreadable) || !strings.Contains(fault.Args[0], "Permission denied") {
			t.Errorf("%s: the check %+v gives the fault %q", name, check, fault)
		}
	}

	// A missing SQL privilege has the same SQLSTATE.
	p.SQL("ALTER ROLE " + pgformat.ManagerRole + " NOSUPERUSER NOREPLICATION")
	p.SQL("UPDATE pg_authid SET rolsuper = false, rolreplication = false WHERE rolname = current_user")
	for _, replication := range []string{"", "database"} {
		_, err := p.Sessions.Connect(p.Ctx(), func(cfg *pgx.ConnConfig) {
			if replication != "" {
				cfg.RuntimeParams[host.ReplicationParam] = replication
			}
		})
		if pgxutil.State(err) != "42501" || host.IsFileAccessDenied(err) {
			t.Errorf("with replication=%q: %v", replication, err)
		}
	}
}
