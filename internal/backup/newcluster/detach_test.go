package newcluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/pgtest"
)

func TestDetachRemovesPasswordsOfLockedRoles(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE shop LOGIN PASSWORD 'former'; CREATE ROLE reports LOGIN PASSWORD 'kept'")
	c, err := p.Sessions.Connect(p.Ctx())
	require.NoError(t, err)
	defer pgxutil.Close(c)
	result := CopyResult{lockedRoles: []string{"shop", "absent"}}
	require.NoError(t, result.detach(p.Ctx(), c))
	var withPassword []string
	require.NoError(t, c.QueryRow(p.Ctx(), `SELECT array_agg(rolname::text) FROM pg_authid
		WHERE rolname IN ('shop', 'reports') AND rolpassword IS NOT NULL`).Scan(&withPassword))
	require.Equal(t, []string{"reports"}, withPassword)
}
