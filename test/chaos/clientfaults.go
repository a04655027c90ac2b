package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
)

// Each fault of the scenario client-faults, and each pause after it, is long enough to exceed disagreementLimit.
const (
	clientFaultDuration = 25 * time.Second
	clientFaultPause    = 20 * time.Second
)

// clientFaultKinds lists the faults of the scenario client-faults. Most of them leave every process running.
var clientFaultKinds = []string{
	"connection limit", "connections refused", "read-only database", "missing library", "wrong cluster name",
	"connections used up", "lock pg_class", "lock pg_authid", "unreadable database", "stop walreceivers",
	"stop postmaster", "cut 5432", "cut node",
}

// clientFaultRounds returns one fault of each kind for the primary of each group.
func clientFaultRounds() (out []fault) {
	begin := 2 * time.Second
	for _, kind := range clientFaultKinds {
		for _, g := range groups() {
			out = append(out, fault{kind: kind, after: begin, lasts: clientFaultDuration, aim: atPrimary, group: g})
			begin += clientFaultDuration + clientFaultPause
		}
	}
	return out
}

// clientInjectors returns the injectors for the faults that only the scenario client-faults uses.
func (n *nemesis) clientInjectors() map[string]injector {
	setParameter := func(name, value string) injector {
		return n.alterDatabase("SET "+name+" = "+value, "RESET "+name)
	}
	return map[string]injector{
		"connection limit":    n.alterDatabase("CONNECTION LIMIT 0", "CONNECTION LIMIT -1"),
		"connections refused": n.alterDatabase("ALLOW_CONNECTIONS false", "ALLOW_CONNECTIONS true"),
		"read-only database":  setParameter("default_transaction_read_only", "on"),
		"missing library":     setParameter("session_preload_libraries", "chaos_missing"),
		"wrong cluster name":  n.setWrongClusterName,
		"connections used up": n.useUpConnections,
		"lock pg_class":       n.lockTable("pg_class"),
		"lock pg_authid":      n.lockTable("pg_authid"),
		"unreadable database": n.makeDatabaseUnreadable,
		"stop walreceivers":   suspendWALReceivers,
	}
}

// alterDatabase returns an injector that changes the managed database in one group. It connects to the database
// postgres, which the fault does not affect, and from which Citus propagates nothing.
func (n *nemesis) alterDatabase(change, undo string) injector {
	return func(ctx context.Context, f fault, _ int) (func() error, error) {
		dsn := n.f.dsnFor(url.UserPassword("postgres", n.f.password), "postgres", "read-write", members(f.group)...)
		alter := func(clause string) error { return execWithRetries(ctx, dsn, "ALTER DATABASE app "+clause) }
		return func() error { return alter(undo) }, alter(change)
	}
}

// setWrongClusterName changes citus.cluster_name for one server. The parameter cannot be set for a database.
func (n *nemesis) setWrongClusterName(ctx context.Context, _ fault, t int) (func() error, error) {
	if !n.f.citus {
		return nil, nil
	}
	dsn := n.f.dsnFor(url.UserPassword("postgres", n.f.password), "postgres", "any", t)
	alter := func(sql string) error { return execWithRetries(ctx, dsn, sql, "SELECT pg_reload_conf()") }
	return func() error { return alter("ALTER SYSTEM RESET citus.cluster_name") },
		alter("ALTER SYSTEM SET citus.cluster_name = chaos_wrong")
}

// execWithRetries runs each statement in a new session, and repeats it until it succeeds.
func execWithRetries(ctx context.Context, dsn string, statements ...string) error {
	for _, sql := range statements {
		err := retryUntil(ctx, connectLimit, func() error {
			ctx, cancel := context.WithTimeout(ctx, clientTimeout)
			defer cancel()
			conn, err := connectAndExec(ctx, dsn, sql)
			if err != nil {
				return err
			}
			return conn.Close(ctx)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// connectAndExec runs SQL in a new session, which it returns if the SQL succeeds.
func connectAndExec(ctx context.Context, dsn, sql string) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	return conn, nil
}

// lockTable returns an injector that holds an exclusive lock on a table of the managed database.
func (n *nemesis) lockTable(table string) injector {
	return func(ctx context.Context, _ fault, t int) (func() error, error) {
		lockCtx, cancel := context.WithTimeout(ctx, connectLimit)
		defer cancel()
		conn, err := connectAndExec(lockCtx, n.f.dsn("read-write", t), "BEGIN; LOCK TABLE "+table)
		if err != nil {
			return nil, err
		}
		return func() error { _ = conn.Close(ctx); return nil }, nil // A failover may have ended the session.
	}
}

// useUpConnections opens sessions as the ordinary role, and keeps taking every connection slot that becomes free.
func (n *nemesis) useUpConnections(ctx context.Context, _ fault, t int) (func() error, error) {
	fillCtx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		var sessions []*pgx.Conn
		for fillCtx.Err() == nil {
			if conn, err := pgx.Connect(fillCtx, n.f.clientDSN("any", t)); err == nil {
				sessions = append(sessions, conn)
			} else {
				poll.Sleep(fillCtx, sampleEvery)
			}
		}
		for _, conn := range sessions {
			_ = conn.Close(ctx)
		}
	}()
	return func() error { stop(); <-done; return nil }, nil
}

// makeDatabaseUnreadable removes all permissions from the directory of the managed database.
func (n *nemesis) makeDatabaseUnreadable(ctx context.Context, _ fault, t int) (func() error, error) {
	conn, err := pgx.Connect(ctx, n.f.dsn("any", t))
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	var oid uint32
	if err := conn.QueryRow(ctx, "SELECT oid FROM pg_database WHERE datname = 'app'").Scan(&oid); err != nil {
		return nil, err
	}
	dir := filepath.Join(n.f.nodes[t].pgdata(), "base", fmt.Sprint(oid))
	return func() error {
		err := os.Chmod(dir, 0o700)         //nolint:gosec // It is a directory.
		if errors.Is(err, fs.ErrNotExist) { // The node is being cloned.
			return nil
		}
		return err
	}, os.Chmod(dir, 0)
}

// suspendWALReceivers suspends the walreceiver of every standby in the group.
func suspendWALReceivers(_ context.Context, f fault, _ int) (func() error, error) {
	var resumes []func() error
	resumeAll := func() (err error) {
		for _, resume := range resumes {
			err = errors.Join(err, resume())
		}
		return err
	}
	for _, i := range members(f.group) {
		resume, err := suspendProcesses(i, "walreceiver")
		if err != nil {
			return nil, errors.Join(err, resumeAll())
		}
		resumes = append(resumes, resume)
	}
	return resumeAll, nil
}
