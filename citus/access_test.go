package citus_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus/plan"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/citustest"
)

func TestNewWorkerGetsTheCoordinatorsDatabase(t *testing.T) {
	t.Parallel()
	const database = "it's $1"
	name := pgformat.QuoteIdent(database)
	f := citustest.NewCluster(t, 0)
	coordinator := f.Servers[0]
	coordinator.Exec("postgres", "CREATE DATABASE "+name+" TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'")
	f.ExtraDatabases = []string{database}
	f.ReconcileUntilSynced()
	coordinator.Exec(database, "CREATE ROLE chief", `CREATE ROLE "My App" LOGIN`, "CREATE ROLE guest",
		"ALTER DATABASE "+name+" OWNER TO chief", "ALTER DATABASE "+name+" CONNECTION LIMIT 33",
		"REVOKE CONNECT ON DATABASE "+name+" FROM PUBLIC", "REVOKE TEMPORARY ON DATABASE "+name+" FROM chief",
		"GRANT CONNECT, CREATE ON DATABASE "+name+` TO "My App" WITH GRANT OPTION`,
		`SET ROLE "My App"`, "GRANT CONNECT ON DATABASE "+name+" TO guest")
	describe := func(s *citustest.Server) (text string) {
		s.Get("postgres", &text, `SELECT concat_ws(' ', datdba::regrole, encoding, datcollate, datconnlimit,
			ARRAY(SELECT unnest(datacl)::text ORDER BY 1)) FROM pg_database WHERE datname = $1`, database)
		return text
	}
	worker := citustest.NewServer(t).Create()
	f.Servers[1] = worker
	for isRegistered := false; !isRegistered; {
		_, err := f.Reconcile()
		require.NoError(t, err)
		coordinator.Get(database, &isRegistered, "SELECT EXISTS (SELECT FROM pg_dist_node WHERE groupid = 1)")
	}
	require.Equal(t, describe(coordinator), describe(worker))
	var canLogIn bool
	worker.Get("postgres", &canLogIn, "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'My App'")
	require.Equal(t, worker.Real, canLogIn, "only real Citus sends the attributes of roles")

	f.ReconcileUntilSynced()
	compare := func() []plan.Finding {
		report, err := f.Pool.Reconcile(t.Context(), f.Term, f.Wants()[1])
		require.NoError(t, err)
		require.Empty(t, report.Differences)
		return report.Inequalities
	}
	worker.Exec("postgres", "CREATE ROLE "+pgformat.ProbeRole,
		"GRANT CONNECT ON DATABASE "+name+" TO "+pgformat.ProbeRole)
	require.Empty(t, compare())

	worker.Exec("postgres", "REVOKE CREATE ON DATABASE "+name+` FROM "My App"`,
		"ALTER DATABASE "+name+" CONNECTION LIMIT 5")
	changed := describe(worker)
	limitDiffers := plan.ConnectionLimitDiffers.With(1, 5, coded.AsExpected(33))
	require.Equal(t, []plan.Finding{plan.AccessDiffers.With(1), limitDiffers}, compare())
	require.Equal(t, changed, describe(worker))
}
