package pgmanager_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

// openSession returns a superuser's session that has run the statements, and that ends with the test.
func openSession(n *pgtest.Node, database string, statements ...string) *pgx.Conn {
	n.T.Helper()
	c, err := n.Sessions.ConnectToDatabase(n.Ctx(), database)
	n.Must(err)
	n.T.Cleanup(func() { pgxutil.Close(c) })
	for _, sql := range statements {
		_, err := c.Exec(n.Ctx(), sql)
		n.Must(err)
	}
	return c
}

func createIdleSubscription(name, options string) string {
	return fmt.Sprintf("CREATE SUBSCRIPTION %s CONNECTION 'host=/nowhere password=x' PUBLICATION p "+
		"WITH (connect = false, slot_name = 'unused'%s)", name, options)
}

func TestOnlyAsynchronousSubscriptionsAreChanged(t *testing.T) {
	n := pgtest.Primary(t)
	const database = `it's \ ä`
	quoted := pgx.Identifier{database}.Sanitize()
	n.SQL("CREATE DATABASE " + quoted + " TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
	openSession(n, database, createIdleSubscription(`"a"";é $1"`, ""),
		"CREATE ROLE tenant",
		"CREATE FUNCTION public.refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'",
		"CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION public.refuse()")
	n.SQL("ALTER DATABASE " + quoted + " SET default_transaction_read_only = on")
	n.SQL("ALTER DATABASE " + quoted + " SET role = tenant")
	n.SQL(createIdleSubscription("spelled", ", synchronous_commit = 'False'"))
	n.SQL(createIdleSubscription("chosen", ", synchronous_commit = local"))
	n.SQL(createIdleSubscription("stronger", ", synchronous_commit = remote_apply"))
	n.SQL("CREATE ROLE citus_shard_move_subscription_role_10_6")
	n.SQL(createIdleSubscription("citus_shard_move_subscription_10_6", ""))
	n.SQL(createIdleSubscription("citus_shard_move_subscription_1_1", "")) // The name alone hides nothing.

	changed, err := n.Server.MakeSubscriptionsSynchronous(n.Ctx())
	require.NoError(t, err)
	require.Equal(t, []string{
		`a";é $1 in database ` + database, "citus_shard_move_subscription_1_1 in database postgres",
		"spelled in database postgres",
	}, changed)
	require.Equal(t, "on on local remote_apply off on",
		pgtest.Value[string](n, "SELECT string_agg(subsynccommit, ' ' ORDER BY oid) FROM pg_subscription"))
	changed, err = n.Server.MakeSubscriptionsSynchronous(n.Ctx())
	require.NoError(t, err)
	require.Empty(t, changed)
}

func TestBlockedSubscriptionDelaysNoOther(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE DATABASE closed")
	openSession(n, "closed", createIdleSubscription("shut", ""), "ALTER SUBSCRIPTION shut ENABLE")
	n.SQL("ALTER DATABASE closed ALLOW_CONNECTIONS false")
	n.SQL(createIdleSubscription("busy", ""))
	n.SQL(createIdleSubscription("free", ""))
	user := openSession(n, "postgres", "BEGIN", "ALTER SUBSCRIPTION busy SET (binary = true)")

	changed, err := n.Server.MakeSubscriptionsSynchronous(n.Ctx())
	pgtest.Contains(t, err, "in database closed", "lock timeout")
	require.Equal(t, []string{"free in database postgres"}, changed)

	_, err = user.Exec(n.Ctx(), "LOCK pg_subscription")
	require.NoError(t, err)
	_, err = n.Server.MakeSubscriptionsSynchronous(n.Ctx())
	require.True(t, host.IsLockTimeout(err), err)

	_, err = user.Exec(n.Ctx(), "COMMIT; ALTER DATABASE closed ALLOW_CONNECTIONS true")
	require.NoError(t, err)
	changed, err = n.Server.MakeSubscriptionsSynchronous(n.Ctx())
	require.NoError(t, err)
	require.Equal(t, []string{"shut in database closed", "busy in database postgres"}, changed)
}

// TestRunningApplyWorkerWaitsForStandby repairs a subscription on a primary whose synchronous standby is away. The
// large transaction is streamed, which uses a parallel apply worker by default from PostgreSQL 18.
func TestRunningApplyWorkerWaitsForStandby(t *testing.T) {
	n, publisher := pgtest.Primary(t), pgtest.Primary(t)
	await := func(on *pgtest.Node, sql string) {
		t.Helper()
		require.NoError(t, poll.Until(n.Ctx(), 20*time.Millisecond, func() (bool, error) {
			return pgtest.Value[bool](on, sql), nil
		}), sql)
	}
	openSession(publisher, "postgres", "CREATE ROLE feed LOGIN SUPERUSER PASSWORD 'feed'",
		"ALTER ROLE feed SET logical_decoding_work_mem = '64kB'",
		"CREATE TABLE public.feed (n int)", "CREATE PUBLICATION feed FOR ALL TABLES")
	n.SQL("CREATE TABLE public.feed (n int)")
	n.SQL(fmt.Sprintf("CREATE SUBSCRIPTION feed CONNECTION 'host=%s port=%d dbname=postgres user=feed password=feed' "+
		"PUBLICATION feed", publisher.Host.Address, publisher.Host.Port))
	await(n, "SELECT srsubstate = 'r' FROM pg_subscription_rel")

	for i, rows := range []int{1, 5000} {
		n.SQL("ALTER SYSTEM SET synchronous_standby_names = 'away'")
		n.SQL("SELECT pg_reload_conf()")
		n.SQL("CHECKPOINT")
		changed, err := n.Server.MakeSubscriptionsSynchronous(n.Ctx())
		require.NoError(t, err)
		require.Len(t, changed, 1-i)
		publisher.SQL("INSERT INTO public.feed SELECT generate_series(1, $1::int)", rows)
		isConfirmed := fmt.Sprintf("SELECT max(confirmed_flush_lsn) >= '%s' FROM pg_replication_slots",
			pgtest.Value[string](publisher, "SELECT pg_current_wal_flush_lsn()::text"))
		await(n, "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		require.False(t, pgtest.Value[bool](publisher, isConfirmed))

		n.SQL("ALTER SYSTEM RESET synchronous_standby_names")
		n.SQL("SELECT pg_reload_conf()")
		await(publisher, isConfirmed)
	}
}

func TestHasEnabledSubscriptions(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE ROLE citus_shard_move_subscription_role_10_6")
	n.SQL(createIdleSubscription("citus_shard_move_subscription_10_6", ""))
	n.SQL("ALTER SUBSCRIPTION citus_shard_move_subscription_10_6 ENABLE")
	n.SQL("CREATE DATABASE shop")
	openSession(n, "shop", createIdleSubscription("feed", ""))
	found, err := n.Server.HasEnabledSubscriptions(n.Ctx())
	require.NoError(t, err)
	require.False(t, found)

	openSession(n, "shop", "ALTER SUBSCRIPTION feed ENABLE")
	found, err = n.Server.HasEnabledSubscriptions(n.Ctx())
	require.NoError(t, err)
	require.True(t, found)
}
