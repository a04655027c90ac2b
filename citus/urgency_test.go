package citus_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// lockNodes leaves a transaction open on the coordinator that has locked pg_dist_node in the given mode.
func lockNodes(f *citustest.Cluster, database, mode string) *pgx.Conn {
	c := f.Servers[0].Session(database)
	_, err := c.Exec(f.T.Context(), "BEGIN; LOCK pg_dist_node IN "+mode+" MODE")
	require.NoError(f.T, err)
	return c
}

func TestFailoverTerminatesOnlyBlockers(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.ExtraDatabases = []string{"second"}
	f.ReconcileUntilSynced()
	terminated := make(chan plan.LockHolder, 100)
	f.Pool.Dialer.OnTerminated = func(h plan.LockHolder) { terminated <- h }
	standby := f.Servers[1].StartStandby()
	f.Servers[1].WaitForReplay(standby)
	blocker, bystander := lockNodes(f, "second", "SHARE"), lockNodes(f, citustest.AppDB, "ACCESS SHARE")

	f.ChangePrimary(1, standby)
	require.NoError(t, f.Pool.PublishAddresses(t.Context(), f.Term, f.Wants()))
	for _, want := range f.Wants() {
		var port int
		f.Servers[0].Get(want.Database, &port, "SELECT nodeport FROM pg_dist_node WHERE groupid = 1")
		require.Equal(t, standby.Addr.Port, port, want.Database)
	}
	require.Error(t, blocker.Ping(t.Context()))
	require.NoError(t, bystander.Ping(t.Context()))
	holder := <-terminated
	require.EqualValues(t, blocker.PgConn().PID(), holder.Pid)
	require.Equal(t, "second", holder.Database)
}

func TestUpkeepYieldsToLongTransaction(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	holder := lockNodes(f, citustest.AppDB, "SHARE")
	f.Standbys = map[fsm.GroupID][]plan.Secondary{1: {{
		Addr: plan.Addr{Host: "127.0.0.9", Port: 9}, NodeCluster: plan.DefaultCluster,
	}}}
	report, err := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
	require.NoError(t, err)
	require.Len(t, report.Waits, 1)
	require.Equal(t, plan.UpkeepWaits, report.Waits[0].Code)
	require.EqualValues(t, holder.PgConn().PID(), report.Waits[0].Holder.Pid)

	_, err = holder.Exec(t.Context(), "COMMIT")
	require.NoError(t, err)
	f.ReconcileUntilSynced()
	f.CheckMetadata()
}

// onActivation makes each activation run a statement of PL/pgSQL while it holds its locks.
func onActivation(f *citustest.Cluster, statement string) {
	f.Servers[0].Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off",
		"CREATE OR REPLACE FUNCTION public.hook() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN "+statement+
			"; RETURN true; END $$",
		`DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_constraint WHERE conname = 'hook') THEN
			ALTER TABLE matriarch.sequence_blocks ADD CONSTRAINT hook CHECK (public.hook()) NOT VALID;
		END IF; END $$`)
}

// reconcileUntil reconciles the first database until a result is accepted.
func reconcileUntil(f *citustest.Cluster, what string, accept func(citus.Report, error) bool) {
	f.Servers[0].Eventually(what, func(context.Context) bool {
		return accept(f.Pool.Reconcile(f.T.Context(), f.Term, f.Want()))
	})
}

func TestFailoverInterruptsEndlessActivation(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
	f.ExtraDatabases = []string{"second"}
	f.ReconcileUntilSynced()
	standby := f.Servers[1].StartStandby()
	f.Servers[1].WaitForReplay(standby)
	onActivation(f, "PERFORM pg_sleep(3600)")
	f.Servers[2] = citustest.NewServer(t).Create()
	reconcileUntil(f, "the activation is under way", func(r citus.Report, _ error) bool {
		return r.UnderWay.Is(plan.ActivationRuns)
	})
	for range 3 { // These rounds would create the database, and activate the worker.
		_, err := f.Pool.Reconcile(t.Context(), f.Term, f.Wants()[1])
		require.NoError(t, err)
	}
	var rows int
	f.Servers[0].Get("second", &rows, "SELECT count(*) FROM pg_dist_node WHERE groupid = 2")
	require.Zero(t, rows, "two activations overlap")

	onActivation(f, "NULL")
	f.ChangePrimary(1, standby)
	f.ReconcileUntilSynced()
	require.Len(t, f.CheckMetadata(), 3)
}

func TestFailedActivationBacksOff(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	onActivation(f, "RAISE 'refused'")
	f.Servers[1] = citustest.NewServer(t).Create()
	reconcileUntil(f, "an attempt is postponed", func(_ citus.Report, err error) bool {
		return err != nil && strings.Contains(err.Error(), "refused") && strings.Contains(err.Error(), "next attempt")
	})
	onActivation(f, "NULL")
	f.ReconcileUntilSynced()
}

func TestStuckRecoveryHoldsUpNoRound(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
	release := make(chan struct{})
	f.Pool.BeforeRecovery = func(context.Context) { <-release }
	f.PrepareTransaction(1, "citus_0_1_1_1", "SELECT 1") // Only a recovery rolls it back.
	standby := f.LeaveUnfinishedCommit(1)
	f.ChangePrimary(1, standby)
	reconcileUntil(f, "the recovery is under way", func(r citus.Report, _ error) bool {
		return r.UnderWay.Code == plan.RecoveryRuns
	})

	standby.Exec("postgres", "ALTER DATABASE "+citustest.AppDB+" CONNECTION LIMIT 50")
	reconcileUntil(f, "a later round sees a change", func(r citus.Report, _ error) bool {
		return r.UnderWay.Code == plan.RecoveryRuns && len(r.Inequalities) > 0
	})
	close(release)
	reconcileUntil(f, "the transaction is committed", func(citus.Report, error) bool {
		rows, prepared := standby.CountRowsAndPrepared()
		return rows == 2 && prepared == 0
	})
}
