package declaration

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/pgserver"
)

var twoRoles = Roles{AppUser: "app", MigrationUser: "migrator"}

// provision does the work of the containers on each primary. Each role's password is its name.
func provision(f *citustest.Cluster) {
	for _, group := range []fsm.GroupID{1, 0, 2} { // A worker can be faster than the coordinator.
		server := f.Servers[group]
		if server == nil {
			continue
		}
		c := server.Session(citustest.AppDB)
		_, err := c.Exec(f.T.Context(), "SET citus.enable_ddl_propagation = off")
		require.NoError(f.T, err)
		require.NoError(f.T, twoRoles.Create(f.T.Context(), c, citustest.AppDB, group))
		for _, role := range twoRoles.ListWithPasswords() {
			_, err := c.Exec(f.T.Context(), fmt.Sprintf("ALTER ROLE %s PASSWORD '%[1]s'", role))
			require.NoError(f.T, err)
			require.NoError(f.T, citus.StoreLocalPassword(f.T.Context(), c, role, role))
		}
	}
}

// declare does the work of the containers, and applies the declaration.
func declare(f *citustest.Cluster) {
	provision(f)
	c := f.Servers[0].Session(citustest.AppDB)
	require.NoError(f.T, twoRoles.prepareDatabase(f.T.Context(), c, citustest.AppDB, true))
}

// createSingleRole leaves the cluster as release 0.3.0 did without a role for migrations: app may create objects.
func createSingleRole(f *citustest.Cluster) {
	for _, server := range f.Servers {
		c := server.Session(citustest.AppDB)
		_, err := c.Exec(f.T.Context(), "SET citus.enable_ddl_propagation = off; CREATE ROLE app LOGIN PASSWORD 'app'")
		require.NoError(f.T, err)
		require.NoError(f.T, citus.StoreLocalPassword(f.T.Context(), c, "app", "app"))
	}
	grants := "GRANT ALL ON DATABASE " + citustest.AppDB + " TO app; GRANT ALL ON SCHEMA public TO app"
	require.NoError(f.T, runSQL(f.T.Context(), f.Servers[0].Session(citustest.AppDB), grants))
}

// runAs logs in as a role, and runs statements until one fails.
func runAs(s *citustest.Server, role string, statements ...string) error {
	c, err := pgx.Connect(s.T.Context(), fmt.Sprintf("postgres://%s:%[1]s@%s/%s", role, s.Addr, citustest.AppDB))
	require.NoError(s.T, err)
	defer pgxutil.Close(c)
	for _, sql := range statements {
		if _, err := c.Exec(s.T.Context(), sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

// migrate creates a schema with a table. With real Citus, the table is distributed.
func migrate(f *citustest.Cluster, role, schema string) {
	var statements []string
	if schema != "public" {
		statements = append(statements, "CREATE SCHEMA "+schema)
	}
	statements = append(statements, "CREATE TABLE "+schema+".t (id bigserial PRIMARY KEY, v int)")
	if f.Servers[0].Real {
		statements = append(statements, "SELECT create_distributed_table('"+schema+".t', 'id', shard_count => 2)",
			"CREATE SEQUENCE "+schema+".later", "ALTER TABLE "+schema+".t ADD w bigint",
			"ALTER TABLE "+schema+".t ALTER w SET DEFAULT nextval('"+schema+".later')")
	}
	require.NoError(f.T, runAs(f.Servers[0], role, statements...))
}

// checkAppOnlyUsesRows checks the rights of the application on each primary. The stand-in copies no rights to workers.
func checkAppOnlyUsesRows(f *citustest.Cluster, schemas ...string) {
	const insufficientPrivilege = "42501"
	for group, server := range f.Servers {
		if group > 0 && !server.Real {
			continue
		}
		for _, schema := range schemas {
			path := "SET search_path = " + schema
			require.NoError(f.T, runAs(server, "app", path, "INSERT INTO t (v) SELECT generate_series(1, 20)",
				"UPDATE t SET v = v + 1", "DELETE FROM t WHERE v = 2", "SELECT FROM t"), "group %d", group)
			for _, sql := range []string{
				"CREATE TABLE own ()", "CREATE TEMPORARY TABLE own ()", "CREATE SCHEMA own", "SET ROLE migrator",
				"ALTER TABLE t OWNER TO app",
			} {
				err := runAs(server, "app", path, "SET citus.enable_ddl_propagation = off", sql)
				require.Equal(f.T, insufficientPrivilege, pgxutil.State(err), "group %d: %s: %v", group, sql, err)
			}
		}
	}
}

// addWorker adds group 2. With real Citus, it gets a shard of each table.
func addWorker(f *citustest.Cluster) {
	f.Servers[2] = citustest.NewServer(f.T).Create()
	f.ReconcileUntilSynced()
	provision(f)
	if f.Servers[0].Real {
		f.Servers[0].Exec(citustest.AppDB, "SELECT rebalance_table_shards(shard_transfer_mode => 'block_writes')")
		require.Positive(f.T, f.CountShards(2))
	}
}

func TestOnlyMigrationsCreateObjectsInCitus(t *testing.T) {
	f := citustest.NewCluster(t, 1)
	declare(f)
	migrate(f, "migrator", "public")
	migrate(f, "migrator", "early")
	checkAppOnlyUsesRows(f, "public", "early")
	addWorker(f)
	migrate(f, "migrator", "late")
	checkAppOnlyUsesRows(f, "public", "early", "late")
}

func TestManualConvertsCitusClusterWithOneRole(t *testing.T) {
	f := citustest.NewCluster(t, 1)
	createSingleRole(f)
	migrate(f, "app", "public")
	declare(f)
	migrate(f, "app", "early") // The second role alone takes no right away.

	manual, err := os.ReadFile("../../../../docs/reference/containers.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(manual), "### Convert a cluster with one role")
	blocks := strings.Split(strings.ReplaceAll(section, "```sql", "```"), "```")
	runScript(f.Servers[0].Server, blocks[1])
	if f.Servers[0].Real {
		runScript(f.Servers[0].Server, blocks[3])
	}

	checkAppOnlyUsesRows(f, "public", "early")
	require.NoError(t, runAs(f.Servers[0], "migrator", "ALTER TABLE early.t ADD added int"))
	addWorker(f)
	migrate(f, "migrator", "late")
	checkAppOnlyUsesRows(f, "public", "early", "late")
}

func runScript(s *pgserver.Server, script string) {
	psql := s.Command("psql", "-X", "-v", "ON_ERROR_STOP=1",
		fmt.Sprintf("host=%s port=%d user=%s dbname=%s", s.IP, s.Port, s.User, citustest.AppDB))
	psql.Env = append(psql.Env, "PGPASSWORD="+s.Password)
	psql.Stdin = strings.NewReader(script)
	out, err := psql.CombinedOutput()
	require.NoError(s.T, err, "%s", out)
}
