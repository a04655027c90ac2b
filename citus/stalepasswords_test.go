package citus_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/citustest"
)

func TestStalePasswordIsReported(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	exec := func(sql string, servers ...*citustest.Server) string {
		for _, s := range servers {
			s.Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off; "+sql)
		}
		return describeProblems(f, f.Want())
	}
	c, w := f.Servers[0], f.Servers[1]
	attributes := ""
	if !c.Real { // The stand-in checks connections only for superusers.
		attributes = "SUPERUSER"
	}
	require.Empty(t, exec("CREATE ROLE shop LOGIN PASSWORD 'old' "+attributes+
		"; INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password=old')", c, w))

	require.Contains(t, exec("ALTER ROLE shop PASSWORD 'new'", w), "role shop cannot log in to group 1")
	require.Contains(t, exec("ALTER ROLE shop PASSWORD 'new'", c), `set-password "shop"`)
	const update = "UPDATE pg_dist_authinfo SET authinfo = 'password=new' WHERE rolename = 'shop'"
	require.Contains(t, exec(update, c), "role shop", "the worker still has the old password")
	require.Empty(t, exec(update, w))

	require.Empty(t, exec("ALTER ROLE shop NOLOGIN", c, w), "no client can use the role")
	f.Pool.OwnerCheckInterval = 0 // Only a change of the role or of its row makes the search due at once.
	require.Contains(t, exec("CREATE ROLE shop_b LOGIN IN ROLE shop; ALTER ROLE shop_b SET role = shop", c, w),
		"role shop cannot log in")
}
