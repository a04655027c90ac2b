package proxy

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"
)

const nodeIsStopping = "SQLSTATE 57P01: The proxy's node is stopping."

// awaitEnd waits until the proxy ends an idle session, and returns the error.
func (l *moveLab) awaitEnd(conn *pgconn.PgConn) string {
	return describeResult(&pgconn.Result{Err: conn.WaitForNotification(l.t.Context())})
}

func TestDrainEndsSessionsBetweenTransactions(t *testing.T) {
	l := startMoveLab(t, "CREATE TABLE t (n int)")
	idle, open := l.connect(""), l.connect("", "BEGIN", "INSERT INTO t VALUES (0)")
	busy, validated := l.connect(""), l.connect("")
	repeatUntilError := func(use func() error) <-chan string {
		failure := make(chan string, 1)
		go func() {
			var err error
			for err == nil {
				err = use()
			}
			failure <- describeResult(&pgconn.Result{Err: err})
		}()
		return failure
	}
	run := func(conn *pgconn.PgConn, sql string) error { return conn.Exec(t.Context(), sql).Close() }
	busyFailure := repeatUntilError(func() error {
		err := run(busy, "BEGIN")
		if err == nil {
			l.expect("a transaction that has begun", l.query(busy, "SELECT pg_sleep(0.01); COMMIT"), "COMMIT")
		}
		return err
	})
	validationFailure := repeatUntilError(func() error {
		err := validated.Ping(t.Context())
		if err == nil {
			l.expect("a statement after the validation", l.query(validated, "SELECT 1"), "1")
		}
		return err
	})

	l.proxy.Drain()
	l.expect("an idle session", l.awaitEnd(idle), nodeIsStopping)
	l.expect("the validation", <-validationFailure, nodeIsStopping)
	l.expect("a busy session", <-busyFailure, nodeIsStopping)

	// The grace period is over, because only its end stops the busy session.
	require.NoError(t, open.Ping(t.Context()), "an empty query within a transaction")
	l.expect("the open transaction", l.query(open, "COMMIT"), "COMMIT")
	l.expect("its session", l.awaitEnd(open), nodeIsStopping)
	l.expect("its row", l.runAsSuperuser("SELECT count(*) FROM t"), "1")
}

func TestSessionLeavesLastResortAfterItsQuery(t *testing.T) {
	l := startMoveLab(t, "")
	l.target.IsLastResort = true
	l.set(Primary, l.target)
	lock := l.server.Session("postgres")
	defer lock.Close(context.Background())
	l.query(lock.PgConn(), "SELECT pg_advisory_lock(1)")
	idle, reader := l.connect(""), l.connect("")
	const longQuery = "SELECT 1 FROM pg_advisory_xact_lock(1)"
	result := l.queryLater(reader, longQuery)
	l.awaitActive(longQuery)

	l.set(Primary, l.target, Target{Node: "b", Addr: l.target.Addr})
	const hasBetterServer = "SQLSTATE 57P01: Another server takes"
	l.expect("an idle session", l.awaitEnd(idle), hasBetterServer)
	l.query(lock.PgConn(), "SELECT pg_advisory_unlock(1)")
	l.expect("a running query", <-result, "1")
	l.expect("its session", l.awaitEnd(reader), hasBetterServer)
}
