package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// waitCommandPrints waits until a command succeeds and prints the wanted text.
func waitCommandPrints(c *cluster.Cluster, cli func(...string) cluster.Result, command, want string) {
	c.Eventually(command+" prints "+want, func() error {
		if r := cli(strings.Fields(command)...); r.Code != 0 || !strings.Contains(r.Out, want) {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
}

func TestNamesAndLogs(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	primary := c.Bootstrap("db1", "--cluster-name", "15-main")
	standby := c.Join(0, "via-2")[0]
	c.WaitHealthy()

	c.Run("cluster name", func(t *testing.T) {
		waitCommandPrints(c, primary.CLI, "list", "15-main")
		mustRun(t, primary, "config", "set", "name=pg_Shop.prod")
		waitCommandPrints(c, primary.CLI, "status", "pg_Shop.prod")
		for _, path := range []string{"/patroni", "/cluster", "/metrics", "/ui/"} {
			c.Eventually(path+" has the name", func() error {
				resp, err := http.Get("http://" + standby.API() + path)
				if err != nil {
					return err
				}
				defer resp.Body.Close()
				if body, _ := io.ReadAll(resp.Body); !strings.Contains(string(body), "pg_Shop.prod") {
					return fmt.Errorf("%s", body)
				}
				return nil
			})
		}
	})
	c.Run("the manual's query returns the member's name", func(t *testing.T) {
		manual, err := os.ReadFile("../../docs/reference/replication.md")
		failOn(t, err)
		query := regexp.MustCompile("SELECT translate[^`]+").FindString(string(manual))
		got, err := cluster.Query[string](primary, "postgres", "SELECT member || ' ' || sync_state FROM ("+query+") q")
		if got != "via-2 quorum" {
			t.Errorf("got %q, %v", got, err)
		}
	})
	c.Run("logs", func(t *testing.T) {
		operator, _ := logInUser(t, primary, "operator")
		if r := operator("logs", "db1"); r.Code == 0 || !strings.Contains(r.Err, "admin") {
			t.Errorf("an operator got %+v", r)
		}
		admin, _ := logInUser(t, primary, "admin")
		waitCommandPrints(c, admin, "logs --lines 10000 via-2", "node started")
		mustRun(t, primary, "config", "set", "-p", "logging_collector=on")
		mustRun(t, primary, "restart", "--yes", "--node", "via-2")
		_, _ = cluster.Query[int](standby, "postgres", "SELECT 'marker\x1b[2J'::int") // The error is logged.
		waitCommandPrints(c, admin, "logs --source postgresql via-2", `marker\u001b[2J`)
		standby.Stop()
		waitCommandPrints(c, standby.CLI, "logs", "agent is exiting")
		standby.Start()
		waitCommandPrints(c, primary.CLI, "logs --lines 10000 via-2", "agent is exiting")
	})
}
