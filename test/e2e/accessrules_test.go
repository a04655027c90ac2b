package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// awaitLogin waits until the server at addr admits the role app, or rejects it by a line of pg_hba.conf.
func awaitLogin(c *cluster.Cluster, addr string, admitted bool) {
	c.T.Helper()
	host, port, _ := net.SplitHostPort(addr)
	dsn := fmt.Sprintf("host=%s port=%s user=app password=x dbname=postgres sslmode=require", host, port)
	c.Eventually(fmt.Sprintf("%s admits app: %t", addr, admitted), func() error {
		conn, err := pgx.Connect(c.T.Context(), dsn)
		if err == nil {
			_ = conn.Close(c.T.Context())
		}
		refusal, refused := errors.AsType[*pgconn.PgError](err)
		if admitted && err == nil || !admitted && refused && refusal.Code == "28000" {
			return nil
		}
		return errors.Join(errors.New("not yet"), err)
	})
}

// TestAccessRules breaks a line of pg_hba.conf, and exposes another one through a proxy.
func TestAccessRules(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags, c.Proxy = []string{"--no-citus"}, true
	n1 := c.Bootstrap("n1")
	n2 := c.Join(0, "n2")[0]
	c.WaitHealthy()
	n1.Exec("postgres", "CREATE ROLE app LOGIN PASSWORD 'x'")

	followRunbook(c, "access-rules", func(t *testing.T, o *operator) {
		const trust = "host all all 127.0.0.0/8 trust"
		if r := n1.CLI("config", "set", "--add-hba", trust); r.Code == 0 || !strings.Contains(r.Out+r.Err, "proxy") {
			t.Fatalf("the access rule was set without confirmation: %+v", r)
		}
		mustRun(t, n1, "config", "set", "--add-hba", trust, "--yes")
		o.waitProblem("proxy-exposes-trust")
		o.runNext(n1, trust)
		waitOutput(c, "log in without a password", func() cluster.Result { return n2.CLI("doctor") })
		o.runNext(n1)
		o.waitResolved("proxy-exposes-trust")

		editConfig(t, n2, func(f *config.Config) { f.PostgreSQL.HBA = []string{trust} })
		waitOutput(c, "log in without a password", func() cluster.Result { return n2.CLI("config", "validate") })
		editConfig(t, n2, func(f *config.Config) { f.PostgreSQL.HBA = nil })

		banned := filepath.Join(c.Dir, "banned")
		require.NoError(t, os.WriteFile(banned, []byte("app\n"), 0o644))
		mustRun(t, n1, "config", "set", "--add-hba", "host all @"+banned+" all reject")
		require.NoError(t, os.Remove(banned))
		mustRun(t, n1, "config", "set", "-p", "work_mem=5MB")
		found := o.waitProblem("access-rule-invalid")
		if !strings.Contains(found.Text, `match "host all all all" are rejected`) {
			t.Errorf("the report does not name the clients: %s", found.Text)
		}
		awaitLogin(c, n1.PG(), false)
		mustRun(t, n1, "switchover", "--group", "0", "--candidate", n2.Name, "--yes")
		c.WaitPrimary(0, n1)
		mustRun(t, n1, "reinit", n1.Name, "--yes")
		awaitLogin(c, n2.PG(), false)
		awaitLogin(c, n1.PG(), false)

		require.NoError(t, os.WriteFile(banned, []byte("bob\n"), 0o644))
		o.waitResolved("access-rule-invalid")
		awaitLogin(c, n1.PG(), true)
		awaitLogin(c, n2.ToCoordinator(), true)
		c.WaitHealthy()
	})
}
