package citus_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/test/harness/citustest"
)

func TestDetachListsRolesThatNeedPasswords(t *testing.T) {
	t.Parallel()
	s := citustest.NewCluster(t, 1).Servers[0]
	s.Exec(citustest.AppDB, "CREATE ROLE shop", "CREATE ROLE report",
		"DELETE FROM pg_dist_authinfo", "INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password=secret')")
	_, roles, err := citus.Detach(t.Context(), s.Session(citustest.AppDB), "postgres")
	require.NoError(t, err)
	require.Equal(t, []string{"shop"}, roles)
}
