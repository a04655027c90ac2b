package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/monitoring"
)

// TestMonitoring checks that real nodes export every metric that the alerts and the dashboard use. It also follows two
// runbooks from the alert to its resolution.
func TestMonitoring(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Proxy = true
	c.Bootstrap("n1")
	c.Join(0, "n2")
	w1 := c.Join(1, "w1")[0]
	c.WaitHealthy()

	c.Run("every query has its metrics", func(t *testing.T) {
		queries, err := monitoring.DashboardQueries()
		require.NoError(t, err)
		alerts, err := monitoring.Alerts()
		require.NoError(t, err)
		for _, a := range alerts {
			queries[a.Name] = a.Expr
		}
		// Only the Raft leader exports some metrics, and leadership may move.
		c.Eventually("every query has its metrics", func() error {
			have := map[string][][]string{}
			for _, n := range c.Nodes {
				monitoring.ParseExported(scrape(t, n), have)
			}
			var errs []error
			for of, q := range queries {
				if missing := monitoring.Missing(q, have); missing != nil {
					errs = append(errs, fmt.Errorf("%s: %s", of, strings.Join(missing, "; ")))
				}
			}
			return errors.Join(errs...)
		})
	})

	c.Run("doctor and support bundle", func(t *testing.T) {
		c.Eventually("doctor reports no warning", func() error { // A port that needs 100 ms to answer causes a warning.
			r := w1.CLI("doctor")
			for _, want := range []string{
				"ok    ports", "ok    reachability", "ok    certificates",
				"ok    configuration",
			} {
				if !strings.Contains(r.Out, want) {
					return fmt.Errorf("no %q in\n%s%s", want, r.Out, r.Err)
				}
			}
			return nil
		})
		var files map[string]string
		// The bundle omits sources that do not answer within seconds.
		c.Eventually("the bundle is complete", func() error {
			file := filepath.Join(t.TempDir(), "s.tar.gz")
			mustRun(t, w1, "support-bundle", file)
			var err error
			files, err = harness.Unpack(file)
			if err != nil {
				return err
			}
			for _, name := range []string{
				"cluster/list.txt", "nodes/n2/postgresql/settings.tsv", "nodes/n1/postgresql/pg_controldata.txt",
				"nodes/n1/logs/postgresql.log", "nodes/w1/metrics.txt", "nodes/n2/doctor.txt", "nodes/n1/explain.txt",
			} {
				if files[name] == "" {
					return fmt.Errorf("no %s: %s", name, files["missing.txt"]+files["nodes/n1/errors.txt"])
				}
			}
			return nil
		})
		for _, n := range c.Nodes {
			secrets, err := filepath.Glob(filepath.Join(n.Dir, "secrets", "*"))
			if err != nil || secrets == nil {
				t.Fatalf("no secrets in %s: %v", n.Dir, err)
			}
			for _, s := range secrets {
				secret, err := os.ReadFile(s)
				require.NoError(t, err)
				for name, text := range files {
					if strings.Contains(text, strings.TrimSpace(string(secret))) {
						t.Errorf("%s contains %s", name, s)
					}
				}
			}
		}
	})

	c.Run("paused", func(t *testing.T) {
		mustRun(t, w1, "config", "set", "--group", "0", "automatic_failover=false")
		c.Eventually("the alert's metric", func() error { return checkGroupMetric(t, c, "matriarch_group_paused", 1) })
		mustRun(t, w1, "config", "set", "--group", "0", "automatic_failover=true")
		c.Eventually("the alert resolves", func() error { return checkGroupMetric(t, c, "matriarch_group_paused", 0) })
	})

	c.Run("commits wait, continue without a standby, and are replicated again", func(t *testing.T) {
		mustRun(t, w1, "config", "set", "--group", "0", "strict=true")
		primary := c.WaitPrimary(0)
		standby := others(c.Nodes[:2], primary)[0]
		standby.PowerOff()
		c.Eventually("the alert's metric", func() error { return checkGroupMetric(t, c, "matriarch_group_waiting", 1) })
		mustRun(t, w1, "config", "set", "--group", "0", "strict=false")
		c.Eventually("the alert resolves", func() error { return checkGroupMetric(t, c, "matriarch_group_waiting", 0) })
		standby.Start()
		c.WaitHealthy()
		c.Eventually("the group is no longer degraded",
			func() error { return checkGroupMetric(t, c, "matriarch_group_degraded", 0) })
	})
}

func mustRun(t *testing.T, n *cluster.Node, args ...string) {
	t.Helper()
	if r := n.CLI(args...); r.Code != 0 {
		t.Fatalf("%v: exit %d\n%s%s", args, r.Code, r.Out, r.Err)
	}
}

// scrape returns the metrics of a node, or "" if the node is not running or does not answer.
func scrape(t *testing.T, n *cluster.Node) string {
	t.Helper()
	if !n.Running() {
		return ""
	}
	resp, err := http.Get("http://" + n.API() + "/metrics")
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return ""
	}
	return string(b)
}

// checkGroupMetric returns an error unless a node exports the metric with this value for group 0.
func checkGroupMetric(t *testing.T, c *cluster.Cluster, metric string, value int) error {
	t.Helper()
	last := "no node exports it"
	for _, n := range c.Nodes {
		for line := range strings.Lines(scrape(t, n)) {
			if !strings.HasPrefix(line, metric+"{") || !strings.Contains(line, `group="0"`) {
				continue
			}
			last = strings.TrimSpace(line)
			if strings.HasSuffix(last, fmt.Sprintf(" %d", value)) {
				return nil
			}
		}
	}
	return fmt.Errorf("%s is not %d: %s", metric, value, last)
}
