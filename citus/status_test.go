package citus_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestDialRunsNoStatement checks that a new session cannot have started Citus' daemon, and yet has no timeout.
func TestDialRunsNoStatement(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	f.Servers[0].Exec("postgres", `DO $$ BEGIN IF current_setting('transaction_timeout', true) IS NOT NULL THEN
		ALTER DATABASE `+citustest.AppDB+` SET transaction_timeout = '1h'; END IF; END $$`)
	for _, login := range []string{"first", "second"} { // The second login knows the server's version.
		c, err := f.Pool.Dialer.Dial(t.Context(), f.Term, f.Want().Primaries[0].Addr, citustest.AppDB, time.Second)
		require.NoError(t, err)
		defer c.Close(t.Context())
		var statement, timeout string
		f.Servers[0].Get("postgres", &statement, "SELECT query FROM pg_stat_activity WHERE pid = $1", c.PgConn().PID())
		const sql = "SELECT coalesce(current_setting('transaction_timeout', true), '0')"
		err = c.QueryRow(t.Context(), sql).Scan(&timeout)
		require.NoError(t, err, login)
		require.Empty(t, statement, login)
		require.Equal(t, "0", timeout, login)
	}
}

// TestReconcileErrorNamesBlocker checks that a round which has to wait for a lock names the blocking transaction,
// whether the lock blocks a read or a write.
func TestReconcileErrorNamesBlocker(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	for _, lock := range []string{"LOCK pg_dist_node IN SHARE MODE", "LOCK pg_dist_node", "LOCK matriarch.conductor"} {
		f.Servers[1].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 0")
		c := f.PrepareTransaction(1, "xa1", lock)
		g := *f
		g.Pool = citus.NewPool(citustest.Credentials)
		g.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
		g.Pool.Dialer.LockWait = 5 * time.Second // A busy machine needs time to find the blocker.
		var rep citus.Report
		var err error
		for end := time.Now().Add(citustest.Timeout); time.Now().Before(end); {
			rep, err = g.Pool.Reconcile(t.Context(), f.Term, f.Want())
			if err != nil && strings.Contains(err.Error(), "ROLLBACK PREPARED 'xa1'") {
				break
			}
		}
		require.ErrorContains(t, err, "prepared transaction 'xa1'", lock)
		if isRowVisible := len(rep.Differences) > 0; rep.Misroutes != isRowVisible {
			t.Errorf("%s: report %+v, want it to say that the wrong row remains", lock, rep)
		}
		g.Pool.Close()
		f.RollbackPrepared(c, "xa1")
		f.ReconcileUntilSynced()
	}
}

// TestOldPreparedTransactionsAreReported checks that old prepared transactions are reported even in databases that
// Matriarch does not manage, because Citus' own recovery is off for the whole server.
func TestOldPreparedTransactionsAreReported(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	f.Pool.Admin.RecoverEvery = time.Second
	f.Servers[0].Exec("postgres", "CREATE DATABASE other")
	s := f.Servers[0].Session("other")
	for _, gid := range []string{"citus_0_999999_1_1", "manual"} {
		for _, sql := range []string{"BEGIN", "CREATE TABLE held_" + gid + " ()", "PREPARE TRANSACTION '" + gid + "'"} {
			_, err := s.Exec(t.Context(), sql)
			require.NoError(t, err)
		}
	}
	want := f.Want()
	want.Databases = []string{citustest.AppDB}
	var rep citus.Report
	for end := time.Now().Add(citustest.Timeout); len(rep.Prepared) < 2 && time.Now().Before(end); {
		var err error
		rep, err = f.Pool.Reconcile(t.Context(), f.Term, want)
		require.NoError(t, err)
		<-time.After(100 * time.Millisecond)
	}
	if len(rep.Prepared) != 2 {
		t.Fatalf("report %+v, want 2 prepared transactions", rep)
	}
	for i, remedy := range []string{"config set databases", "ROLLBACK PREPARED 'manual'"} {
		text := plan.DescribePrepared(rep.Prepared[i])
		if !strings.Contains(text, "in database other") || !strings.Contains(text, remedy) {
			t.Errorf("%s, want %s", text, remedy)
		}
	}
	st := f.Pool.Admin.Status(t.Context(), []plan.Wanted{want, want})
	if all := plan.MergePrepared(st[0].Prepared, st[1].Prepared); len(all) != 2 {
		t.Errorf("the status has %v", all)
	}
}

// TestStatusLogsInOnce counts logins, because a status of many databases must not take the servers' CPU time from the
// clients and the repairs.
func TestStatusLogsInOnce(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	var logins atomic.Int32
	cfg := citustest.Credentials
	cfg.Password = func() string {
		logins.Add(1)
		return citustest.Credentials.Password()
	}
	pool := citus.NewPool(cfg)
	pool.Dialer.TimeoutFactor = f.Pool.Dialer.TimeoutFactor
	status := pool.Admin.Status(t.Context(), []plan.Wanted{f.Want()})
	require.True(t, status[0].InSync(), "%+v", status)
	require.EqualValues(t, len(f.Want().Primaries), logins.Load())
}
