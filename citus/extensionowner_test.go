package citus_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/citustest"
)

// TestSuperuserOwnsExtensionUnlessExposed checks that the superuser's migration works in one transaction, and that
// Matriarch's role owns the extension while an ordinary role owns the database or a function.
func TestSuperuserOwnsExtensionUnlessExposed(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	c, worker := f.Servers[0], f.Servers[1]
	const local = "SET citus.enable_ddl_propagation = off; "
	for _, s := range f.Servers {
		s.Exec(citustest.AppDB, local+"CREATE ROLE low; REVOKE CREATE ON SCHEMA public FROM PUBLIC; CREATE ROLE "+
			pgformat.ManagerRole+" SUPERUSER LOGIN PASSWORD "+pgformat.QuoteLiteral(citustest.Password))
	}
	credentials := citustest.Credentials
	credentials.User, credentials.Superuser = pgformat.ManagerRole, citustest.Superuser
	f.Pool.Close()
	f.Pool = citus.NewPool(credentials)
	f.Pool.Dialer.TimeoutFactor = citustest.TimeoutFactor
	expectOwner := func(want, after string) {
		t.Helper()
		f.ReconcileUntilSynced()
		var owner string
		c.Get(citustest.AppDB, &owner, "SELECT extowner::regrole::text FROM pg_extension WHERE extname = 'citus'")
		require.Equal(t, want, owner, after)
	}
	const database = " DATABASE " + citustest.AppDB
	for _, tc := range []struct {
		on           *citustest.Server
		change, undo string
	}{
		{c, "ALTER" + database + " OWNER TO low", "ALTER" + database + " OWNER TO CURRENT_USER"},
		{worker, "CREATE FUNCTION f() RETURNS int RETURN 1; ALTER FUNCTION f OWNER TO low", "DROP FUNCTION f"},
		{c, "CREATE FUNCTION f() RETURNS int RETURN 1; ALTER FUNCTION f OWNER TO low", "DROP FUNCTION f"},
	} {
		tc.on.Exec(citustest.AppDB, local+tc.change)
		expectOwner(pgformat.ManagerRole, tc.change)
		tc.on.Exec(citustest.AppDB, local+tc.undo)
		expectOwner(citustest.Superuser, tc.undo)
	}
	c.Exec(citustest.AppDB, local+"GRANT ALL ON SCHEMA public TO low; GRANT CREATE ON"+database+" TO low")
	expectOwner(citustest.Superuser, "CREATE")
	if !c.Real { // The stand-in copies no schemas.
		return
	}
	c.Exec(citustest.AppDB, `BEGIN; CREATE SCHEMA shop; CREATE TABLE shop.orders (id bigserial PRIMARY KEY);
			SELECT create_distributed_table('shop.orders', 'id', shard_count => 2); COMMIT`,
		`BEGIN; SET LOCAL citus.enable_schema_based_sharding = on; CREATE SCHEMA tenant1;
			CREATE TABLE tenant1.orders (id bigserial PRIMARY KEY); COMMIT`)
}
