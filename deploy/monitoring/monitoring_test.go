package monitoring_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/api/metrics"
	"matriarch/internal/api/rest"
	"matriarch/internal/ops/admin"
	"matriarch/internal/proxy"
	"matriarch/internal/view"
	"matriarch/test/harness/monitoring"
	"matriarch/test/harness/viewtest"
)

func mustAlerts(t *testing.T) []monitoring.Alert {
	t.Helper()
	alerts, err := monitoring.Alerts()
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(alerts), 10)
	return alerts
}

type fixedStatusNode struct {
	admin.Node
	st view.Status
}

func (s fixedStatusNode) Status(context.Context) view.Status { return s.st }

// scrapeAllMetrics returns the label sets, by metric name, of a node that exports every metric. The node is the Raft
// leader, has a proxy and a certificate, and has counted each kind of occurrence once.
func scrapeAllMetrics(t *testing.T) map[string][][]string {
	t.Helper()
	m := metrics.New("scope", "coord-1", "test")
	m.RegisterCertificate("node", time.Now)
	m.ObserveTick(time.Millisecond)
	m.CountDecision("R110")
	m.CountFailover(1)
	events := metrics.Events{Log: slog.New(slog.DiscardHandler), Metrics: m}
	events.Emit(t.Context(), metrics.Event{Kind: metrics.Promoted})
	st := viewtest.Status(viewtest.Coord1)
	st.Proxy = []proxy.ListenerStats{{Kind: proxy.Primary, Refused: map[proxy.Reason]uint64{"full": 1}}}
	st.Self.Slots = []decide.ObservedSlot{{Name: "cdc", Type: fsm.Logical}}
	s := rest.New(rest.Config{
		Source: fixedStatusNode{st: st}, Metrics: m, Log: slog.New(slog.DiscardHandler),
		Access: rest.Access{Names: []string{"example.com"}},
	})
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	out := map[string][][]string{}
	monitoring.ParseExported(w.Body.String(), out)
	return out
}

// TestLabelsAreListed checks that docs/internals/security.md lists every metric label, because unauthenticated clients
// can read the labels.
func TestLabelsAreListed(t *testing.T) {
	page, err := os.ReadFile("../../docs/internals/security.md")
	require.NoError(t, err)
	row := regexp.MustCompile("(?m)^\\| `/metrics` \\|.*$").Find(page)
	var listed, have []string
	for _, l := range regexp.MustCompile("`([a-z_]+)`").FindAllSubmatch(row, -1) {
		listed = append(listed, string(l[1]))
	}
	for _, series := range scrapeAllMetrics(t) {
		have = append(have, slices.Concat(series...)...)
	}
	slices.Sort(listed)
	slices.Sort(have)
	have = slices.Compact(have)
	if !slices.Equal(listed, have) {
		t.Errorf("listed %q, exported %q", listed, have)
	}
}

func TestQueriesUseOnlyExportedMetrics(t *testing.T) {
	have := scrapeAllMetrics(t)
	queries, err := monitoring.DashboardQueries()
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(queries), 20)
	for _, a := range mustAlerts(t) {
		queries[a.Name] = a.Expr
	}
	for of, q := range queries {
		if missing := monitoring.Missing(q, have); missing != nil {
			t.Errorf("%s: %s: %s", of, q, strings.Join(missing, "; "))
		}
	}
}

// TestMissingMetricsAreDetected checks that monitoring.Missing detects unknown metrics and labels.
func TestMissingMetricsAreDetected(t *testing.T) {
	have := scrapeAllMetrics(t)
	for q, want := range map[string]string{
		"matriarch_nothing > 0":                  "no node exports matriarch_nothing",
		`sum by (color) (matriarch_raft_leader)`: "matriarch_raft_leader has no label color",
		`matriarch_events_total{sort="x"}`:       "matriarch_events_total has no label sort",

		`rate(matriarch_events_total{kind="promoted"}[5m]) and matriarch_nowhere`: "no node exports matriarch_nowhere",
		`patroni_primary == 1 and on (scope, taste) patroni_postgres_streaming`:   "has no label taste",
		`1 + 2`: "it reads no metric",
	} {
		if got := strings.Join(monitoring.Missing(q, have), "; "); !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", q, got, want)
		}
	}
}

// TestAlertTextsUseOnlyRetainedLabels checks that an alert's texts use only labels that its expression retains. Any
// other label would expand to an empty string.
func TestAlertTextsUseOnlyRetainedLabels(t *testing.T) {
	label := regexp.MustCompile(`\$labels\.(\w+)`)
	by := regexp.MustCompile(`^(?:sum|max|count) by \(([^)]*)\)`)
	for _, a := range mustAlerts(t) {
		kept := by.FindStringSubmatch(a.Expr)
		texts := a.Annotations["summary"] + a.Annotations["description"] + a.Annotations["next"]
		for _, m := range label.FindAllStringSubmatch(texts, -1) {
			if kept != nil && !strings.Contains(kept[1], m[1]) {
				t.Errorf("%s: the expression drops %s", a.Name, m[1])
			}
		}
	}
}

func TestPromtool(t *testing.T) {
	if testing.Short() {
		t.Skip("needs promtool")
	}
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		promtool, err = filepath.Abs("../../.cache/promtool")
		if err == nil {
			_, err = os.Stat(promtool)
		}
	}
	if err != nil {
		t.Skip("promtool is not installed ('make deps' fetches it on Debian), so only the Go tests have " +
			"checked the rules")
	}
	out, err := exec.Command(promtool, "check", "rules", "alerts.yml").CombinedOutput()
	require.NoError(t, err, "%s", out)
	out, err = exec.Command(promtool, "test", "rules", "alerts_test.yml").CombinedOutput()
	require.NoError(t, err, "%s", out)
}
