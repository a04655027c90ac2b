package e2e

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/full"
)

// TestReadOnlyServers checks that status reports default_transaction_read_only, and that the suggested commands fix
// it.
func TestReadOnlyServers(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	p, standby := c.WaitPrimary(0), nodes[0]
	if standby == p {
		standby = nodes[1]
	}
	const name, reload = "default_transaction_read_only", "SELECT pg_reload_conf()"
	mustRun(t, p, "psql", "--node", standby.Name, "--", "-c", "ALTER SYSTEM SET "+name+" = on", "-c", reload)
	waitListContains(c, p, standby.Name+" would be read-only as primary")
	r := p.CLI("switchover", "--candidate", standby.Name, "--yes")
	require.NotZero(t, r.Code, "exit code of %+v", r)
	require.Contains(t, r.Err, name)
	execOnSocket(t, p, "ALTER SYSTEM SET "+name+" = on", "ALTER DATABASE app SET "+name+" = on", reload)
	waitListContains(c, p, "X The cluster is not accepting writes")
	for path, want := range map[string]int{"/primary": http.StatusServiceUnavailable, "/read-only": http.StatusOK} {
		if got := httpStatus(t, p, path); got != want {
			t.Errorf("GET %s: %d, want %d", path, got, want)
		}
	}
	mustRun(t, p, "psql", "--", "-c", `BEGIN READ WRITE; ALTER DATABASE "app" RESET `+name+"; COMMIT")
	for _, node := range []string{p.Name, standby.Name} {
		mustRun(t, p, "psql", "--node", node, "--", "-c", "ALTER SYSTEM RESET "+name, "-c", reload)
	}
	c.Eventually("the problem is resolved", func() error { return checkListOutput(t, p, name+" is on", false) })
}
