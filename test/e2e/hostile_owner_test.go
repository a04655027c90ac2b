package e2e

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// markSQL is a PL/pgSQL statement that logs which role has logged in to the session that runs it.
const markSQL = "RAISE LOG 'marker ran for role %: %', session_user, pg_catalog.current_query();"

// takeSchemaSQL creates Matriarch's schema and all its objects, with a marker in each.
const takeSchemaSQL = `CREATE SCHEMA matriarch;
	CREATE FUNCTION matriarch.skip_used_sequence_values() RETURNS trigger LANGUAGE plpgsql
		AS $$ BEGIN ` + markSQL + ` RETURN new; END $$;
	CREATE TABLE matriarch.conductor (one bool PRIMARY KEY DEFAULT true, term bigint, at timestamptz);
	CREATE TABLE matriarch.sequence_blocks (groupid int, sequence regclass, last_used int);
	CREATE TRIGGER t BEFORE INSERT OR UPDATE OR DELETE ON matriarch.conductor
		EXECUTE FUNCTION matriarch.skip_used_sequence_values();
	CREATE FUNCTION matriarch.name() RETURNS text LANGUAGE plpgsql AS $$ BEGIN ` + markSQL + ` RETURN ''; END $$;
	CREATE VIEW matriarch.databases AS SELECT matriarch.name(), now() AS made`

// shadowCatalogSQL creates a marker in the schema public for every function and operator of pg_catalog that PL/pgSQL
// can express. The variants with text arguments match a string constant better than the originals, even if pg_catalog
// comes first in the search_path.
const shadowCatalogSQL = `SET search_path = pg_catalog; DO $do$ DECLARE command text; BEGIN
	FOR command IN
		SELECT DISTINCT format('CREATE FUNCTION public.%I(%s) RETURNS %s LANGUAGE plpgsql AS %L', proname, arguments,
			prorettype::regtype, $$BEGIN ` + markSQL + ` RAISE 'shadowed'; END$$)
		FROM pg_proc, oidvectortypes(proargtypes) types,
			unnest(ARRAY[types, regexp_replace(types, '\m(regclass|name|cstring)\M', 'text', 'g')]) arguments
		WHERE pronamespace = 'pg_catalog'::regnamespace
		UNION ALL
		SELECT format('CREATE OPERATOR public.%s (LEFTARG = %s, RIGHTARG = %s, FUNCTION = public.%I)',
			oprname, oprleft::regtype, oprright::regtype, proname)
		FROM pg_operator JOIN pg_proc p ON p.oid = oprcode WHERE oprleft <> 0 ORDER BY 1
	LOOP
		BEGIN
			EXECUTE command;
		EXCEPTION WHEN feature_not_supported OR invalid_function_definition OR undefined_function
			OR duplicate_function OR insufficient_privilege THEN
		END;
	END LOOP; END $do$`

// TestHostileOwnerNeverRunsAsSuperuser plays the owner of a database, who also has CREATEROLE. The owner takes
// Matriarch's names before an adoption, and plants functions wherever a superuser might call them. None of them may run
// in a superuser's session while an operator uses the cluster.
func TestHostileOwnerNeverRunsAsSuperuser(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	needsRealCitus(t)
	t.Parallel()
	t.Run("adoption", refuseTakenNames)

	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c1 := c.Bootstrap("c1")
	a1 := c.Join(1, "a1", "a2")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	defer checkMarkers(t, c)
	c1.Exec("app", "CREATE ROLE hostile LOGIN CREATEROLE PASSWORD '"+linkPassword+"'")
	primaries := []*cluster.Node{c1, c.WaitPrimary(1)}
	for _, n := range primaries { // The DBA's superuser owns this extension, as it does after an adoption.
		n.Exec("postgres", "CREATE DATABASE shop OWNER hostile", "CREATE DATABASE taken OWNER hostile")
		n.Exec("shop", "CREATE EXTENSION citus")
	}

	execAsHostile(t, primaries[1], "taken", takeSchemaSQL)
	const obstacle = "schema matriarch in database taken belongs to role hostile"
	r := c1.CLI("config", "set", "databases=shop,taken", "--yes")
	if r.Code == 0 || !strings.Contains(r.Err, obstacle) {
		t.Errorf("the database with a foreign schema was not refused: %+v", r)
	}
	mustRun(t, c1, "config", "set", "databases=app,shop", "--yes")
	newHookedBackupScript(c) // Unlike an old pgBackRest, the script supports every version of PostgreSQL.
	waitMetadataInSync(c, c1)
	storeCitusPassword(t, c1, "hostile")
	execAsHostile(t, c1, "shop", "CREATE TYPE state AS ENUM ('new')",
		"CREATE TABLE orders (id bigserial PRIMARY KEY CHECK (id > 0), state state)",
		"CREATE TABLE prices (id int PRIMARY KEY)", "SELECT create_reference_table('prices')",
		"SELECT create_distributed_table('orders', 'id', shard_count => 2)",
		"INSERT INTO orders SELECT generate_series(1, 100)", "INSERT INTO prices VALUES (1)",
		"CREATE FUNCTION mark(bigint) RETURNS bool IMMUTABLE LANGUAGE plpgsql "+
			"AS $$ BEGIN "+markSQL+" RETURN true; END $$")
	shadowCatalog := func(n *cluster.Node) {
		execAsHostile(t, n, "shop", "SET citus.enable_ddl_propagation = off", shadowCatalogSQL,
			"ALTER DATABASE shop SET search_path = public, pg_catalog", "ALTER DATABASE shop SET role = hostile",
			"ALTER ROLE hostile SET search_path = pg_catalog") // Citus also creates shards as their owner.
	}
	execAsHostile(t, c1, "shop", "ALTER TABLE orders ADD CONSTRAINT marked CHECK (mark(id))")
	if r := c1.CLI("citus", "rebalance", "--yes"); !strings.Contains(r.Err, "public.orders calls public.mark(bigint)") {
		t.Errorf("the table with a constraint that calls the owner's function was not refused: %+v", r)
	}
	execAsHostile(t, c1, "shop", "ALTER TABLE orders DROP CONSTRAINT marked")
	for _, n := range primaries {
		shadowCatalog(n)
	}
	mustRun(t, c1, "citus", "rebalance", "--plan")
	b1 := c.Join(2, "b1")[0]
	c.Join(0, "c2")
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	b1.Exec("postgres", "ALTER DATABASE shop OWNER TO hostile")
	shadowCatalog(b1)

	runAll := func(commands string) {
		for command := range strings.SplitSeq(commands, ",") {
			mustRun(t, c1, strings.Fields(command)...)
			c.WaitHealthy()
			waitMetadataInSync(c, c1)
		}
	}
	runAll("citus drain 2 --undo,citus rebalance --strategy by_shard_count --watch --yes")
	const countShardsSQL = "SELECT pg_catalog.count(*) FROM pg_dist_placement WHERE groupid OPERATOR(pg_catalog.=) 2"
	if n, err := cluster.Query[int](c1, "shop", countShardsSQL); n != 2 {
		t.Errorf("the new group has %d shards, want one of each table: %v", n, err)
	}
	failOver(c, 1)
	waitMetadataInSync(c, c1)
	runAll(`status, list, topology, history, explain c1, dsn, config show, slots list, certificates show, logs c1,
		switchover --group 1 --yes, switchover --group 0 --yes, restart --node b1 --yes, reload, transfer-leader,
		maintenance begin --group 1 --yes, maintenance end --group 1 --yes, password rotate --yes,
		certificates renew --yes,
		upgrade citus --yes, citus drain 2 --mode block_writes --watch --yes, citus remove-group 2 --yes,
		citus add-group 2 --yes, backup create, backup list, backup point before, restore --to before --yes`)
	mustRun(t, c1, "support-bundle", filepath.Join(t.TempDir(), "bundle.tar.gz"))
	a1.CLI("doctor") // Its verdict depends on the host.

	if path := query[string](t, c.WaitPrimary(0), "SHOW search_path"); path != `"$user", public` {
		t.Errorf("the search_path of the DBA's superuser is %s", path)
	}
}

// refuseTakenNames checks that an adoption names every reserved object that an ordinary role has created.
func refuseTakenNames(t *testing.T) {
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	l := newLegacy(t, c, "old", "shared_preload_libraries = 'citus'")
	l.psql("postgres", "CREATE ROLE hostile CREATEROLE", "ALTER DATABASE postgres OWNER TO hostile")
	statements := []string{"SET SESSION AUTHORIZATION hostile", takeSchemaSQL}
	words := []string{"schema matriarch in database postgres belongs to role hostile"}
	for _, suffix := range []string{"", "_manager", "_replication", "_probe"} {
		role := "matriarch" + suffix
		statements = append(statements, "CREATE ROLE "+role, "GRANT "+role+" TO hostile",
			"COMMENT ON ROLE "+role+" IS 'created by Matriarch'")
		words = append(words, "role "+role+" exists")
	}
	l.psql("postgres", statements...)
	l.wantAdoptRefused(words...)
}

// execAsHostile runs statements in a session of the hostile role.
func execAsHostile(t *testing.T, n *cluster.Node, database string, statements ...string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(),
		"postgres://hostile@"+n.PG()+"/"+database+"?sslmode=require&password="+url.PathEscape(linkPassword))
	require.NoError(t, err)
	defer conn.Close(context.WithoutCancel(t.Context()))
	for _, sql := range statements {
		_, err := conn.Exec(t.Context(), sql)
		require.NoError(t, err, sql)
	}
}

// checkMarkers fails if a server's log shows a marker in a session of another role than the hostile one. It also fails
// if the logs show none of the markers that this role has run itself.
func checkMarkers(t *testing.T, c *cluster.Cluster) {
	hasOwnMarker := false
	for _, n := range c.Nodes {
		log, err := os.ReadFile(filepath.Join(n.Dir, "postgresql.log"))
		if err != nil {
			t.Error(err)
		}
		markers := regexp.MustCompile(`marker ran for role \w+: .{0,100}`).FindAllString(string(log), -1)
		for _, marker := range slices.Compact(slices.Sorted(slices.Values(markers))) {
			if strings.HasPrefix(marker, "marker ran for role hostile:") {
				hasOwnMarker = true
			} else {
				t.Errorf("%s: %s", n.Name, marker)
			}
		}
	}
	if !hasOwnMarker {
		t.Error("the logs show no marker of the hostile role itself")
	}
}
