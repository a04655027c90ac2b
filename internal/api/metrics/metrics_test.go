package metrics

import (
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
)

func scrape(t *testing.T, m *Metrics) string {
	t.Helper()
	w := httptest.NewRecorder()
	m.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	if w.Code != 200 {
		t.Fatalf("status %d: %s", w.Code, w.Body)
	}
	return w.Body.String()
}

// seriesValue returns the value of one series in Prometheus' text format, or "" if the series is absent.
func seriesValue(t *testing.T, m *Metrics, series string) string {
	t.Helper()
	for line := range strings.Lines(scrape(t, m)) {
		if rest, ok := strings.CutPrefix(line, series+" "); ok {
			return strings.TrimSpace(rest)
		}
	}
	return ""
}

func TestMatriarchSeries(t *testing.T) {
	m := New("c", "n1", "1.2.3")
	m.SetStatus(view.Status{
		Raft: view.Raft{Leads: true, Term: 7, Applied: 1234},
		Self: &view.Self{Epoch: fsm.Epoch{Inc: 2, N: 17}, LeaseLeft: 3500 * time.Millisecond},
	})
	m.CountElection()
	m.ObserveTick(7 * time.Millisecond)
	m.ObserveTick(3 * time.Second)
	m.CountDecision("R110")
	m.CountDecision("R110")
	m.CountFailover(0)
	const own = `{name="n1",scope="c"}`
	for series, want := range map[string]string{
		"matriarch_raft_leader" + own:                                            "1",
		"matriarch_raft_term" + own:                                              "7",
		"matriarch_raft_applied_index" + own:                                     "1234",
		"matriarch_elections_total" + own:                                        "1",
		"matriarch_lease_remaining_seconds" + own:                                "3.5",
		"matriarch_lease_incarnation" + own:                                      "2",
		"matriarch_lease_epoch" + own:                                            "17",
		`matriarch_tick_duration_seconds_bucket{name="n1",scope="c",le="0.005"}`: "0",
		`matriarch_tick_duration_seconds_bucket{name="n1",scope="c",le="0.01"}`:  "1",
		`matriarch_tick_duration_seconds_bucket{name="n1",scope="c",le="+Inf"}`:  "2",
		`matriarch_rule_decisions_total{name="n1",rule="R110",scope="c"}`:        "2",
		`matriarch_failovers_total{group="0",name="n1",scope="c"}`:               "1",
		`matriarch_build_info{name="n1",scope="c",version="1.2.3"}`:              "1",
	} {
		if got := seriesValue(t, m, series); got != want {
			t.Errorf("%s = %q, want %q", series, got, want)
		}
	}
}

// TestBackupSeries checks the backup metrics when backups are off, when none exists yet, and when some exist.
func TestBackupSeries(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	one := []fsm.Backup{{Ended: now.Add(-30 * time.Hour)}, {Ended: now.Add(-time.Hour)}, {Ended: now, Failed: "torn"}}
	for name, tc := range map[string]struct {
		tool string
		have fsm.GroupBackups
		log  view.ArchiveBacklog
		want string // files, their age, archived until, age of the newest backup, whether the last one failed
	}{
		"backups are off": {want: "0 0 0 0 0"},
		"none yet":        {tool: fsm.PgBackRest, want: "0 0 0 +Inf 0"},
		"some": {
			tool: fsm.PgBackRest,
			have: fsm.GroupBackups{Catalog: one, Last: &fsm.BackupResult{Ending: fsm.EndingOf(fsm.Reason{})}},
			want: "0 0 0 3600 0",
		},
		"the last failed": {
			tool: fsm.PgBackRest,
			have: fsm.GroupBackups{Catalog: one, Last: &fsm.BackupResult{Ending: fsm.EndingOf(fsm.Quote("why"))}},
			log:  view.ArchiveBacklog{Files: 3, Since: now.Add(-time.Minute)},
			want: "3 60 0 3600 1",
		},
	} {
		s := fsm.NewState()
		s.Cluster.ID, s.Cluster.Settings.Backups.Tool = "c", tc.tool
		s.Groups[0] = fsm.Group{Backups: tc.have}
		m := New("c", "n1", "v")
		m.SetStatus(view.Status{At: now, State: s, Raft: view.Raft{Leads: true}, Backlog: tc.log})
		const group = `{group="0",name="n1",scope="c"}`
		var got []string
		for _, series := range []string{
			`archive_waiting_files{name="n1",scope="c"}`, `archive_oldest_waiting_seconds{name="n1",scope="c"}`,
			"group_archived_until_timestamp_seconds" + group, "group_backup_age_seconds" + group,
			"group_backup_failed" + group,
		} {
			got = append(got, seriesValue(t, m, "matriarch_"+series))
		}
		if text := strings.Join(got, " "); text != tc.want {
			t.Errorf("%s: %s, want %s", name, text, tc.want)
		}
	}
}

func TestLeaseMetricsAreZeroWithoutLease(t *testing.T) {
	for name, tc := range map[string]struct {
		self *view.Self
	}{
		"expired": {&view.Self{Epoch: fsm.Epoch{Inc: 1, N: 1}}},
		"none":    {nil},
	} {
		m := New("c", "n1", "v")
		m.SetStatus(view.Status{Self: &view.Self{Epoch: fsm.Epoch{Inc: 1, N: 1}, LeaseLeft: time.Second}})
		m.SetStatus(view.Status{Self: tc.self})
		for _, series := range []string{"remaining_seconds", "incarnation", "epoch"} {
			if got := seriesValue(t, m, `matriarch_lease_`+series+`{name="n1",scope="c"}`); got != "0" {
				t.Errorf("%s: %s %s, want 0", name, series, got)
			}
		}
	}
}

// patroniTypes lists Patroni's 23 metrics with their types. Patroni's dashboards depend on the names and the types.
var patroniTypes = map[string]string{
	"patroni_version":                      "gauge",
	"patroni_postgres_running":             "gauge",
	"patroni_postmaster_start_time":        "gauge",
	"patroni_primary":                      "gauge",
	"patroni_xlog_location":                "counter",
	"patroni_standby_leader":               "gauge",
	"patroni_replica":                      "gauge",
	"patroni_sync_standby":                 "gauge",
	"patroni_quorum_standby":               "gauge",
	"patroni_xlog_received_location":       "counter",
	"patroni_xlog_replayed_location":       "counter",
	"patroni_xlog_replayed_timestamp":      "gauge",
	"patroni_xlog_paused":                  "gauge",
	"patroni_postgres_streaming":           "gauge",
	"patroni_postgres_in_archive_recovery": "gauge",
	"patroni_postgres_server_version":      "gauge",
	"patroni_cluster_unlocked":             "gauge",
	"patroni_failsafe_mode_is_active":      "gauge",
	"patroni_postgres_timeline":            "counter",
	"patroni_dcs_last_seen":                "gauge",
	"patroni_pending_restart":              "gauge",
	"patroni_is_paused":                    "gauge",
	"patroni_postgres_state":               "gauge",
}

func TestPatroniSeries(t *testing.T) {
	m := New("c", "n1", "v")
	if strings.Contains(scrape(t, m), "patroni_") {
		t.Error("patroni_* series were exported before SetPatroni was called")
	}
	// The values of each type differ, so that the test notices if two series are swapped.
	m.SetPatroni(Patroni{
		Version: 40104, PostgresRunning: true, PostmasterStart: time.Unix(1000, 500_000_000),
		Primary: true, SyncStandby: true, Location: 11, ReceivedLocation: 12, ReplayedLocation: 13,
		ReplayedTime: time.Unix(2000, 0), Streaming: true, ServerVersion: 150020, ClusterUnlocked: true,
		Timeline: 4, ConsensusSeen: time.Unix(3000, 0), PendingRestart: true, State: StateStopped,
	})
	want := map[string]string{
		"patroni_version":                      "40104",
		"patroni_postgres_running":             "1",
		"patroni_postmaster_start_time":        "1000.5",
		"patroni_primary":                      "1",
		"patroni_xlog_location":                "11",
		"patroni_standby_leader":               "0",
		"patroni_replica":                      "0",
		"patroni_sync_standby":                 "1",
		"patroni_quorum_standby":               "0",
		"patroni_xlog_received_location":       "12",
		"patroni_xlog_replayed_location":       "13",
		"patroni_xlog_replayed_timestamp":      "2000",
		"patroni_xlog_paused":                  "0",
		"patroni_postgres_streaming":           "1",
		"patroni_postgres_in_archive_recovery": "0",
		"patroni_postgres_server_version":      "150020",
		"patroni_cluster_unlocked":             "1",
		"patroni_failsafe_mode_is_active":      "0",
		"patroni_postgres_timeline":            "4",
		"patroni_dcs_last_seen":                "3000",
		"patroni_pending_restart":              "1",
		"patroni_is_paused":                    "0",
		"patroni_postgres_state":               "12",
	}
	got, types := map[string]string{}, map[string]string{}
	valueLine := regexp.MustCompile(`(?m)^(patroni_\w+)\{name="n1",scope="c"\} (\S+)$`)
	for _, match := range valueLine.FindAllStringSubmatch(scrape(t, m), -1) {
		got[match[1]] = match[2]
	}
	typeLine := regexp.MustCompile(`(?m)^# TYPE (patroni_\w+) (\w+)$`)
	for _, match := range typeLine.FindAllStringSubmatch(scrape(t, m), -1) {
		types[match[1]] = match[2]
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("values (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(patroniTypes, types); diff != "" {
		t.Errorf("types (-want +got):\n%s", diff)
	}
}

// TestPatroniFlags sets one boolean at a time, and checks that only the corresponding series becomes 1.
func TestPatroniFlags(t *testing.T) {
	for name, p := range map[string]Patroni{
		"patroni_postgres_running":             {PostgresRunning: true},
		"patroni_primary":                      {Primary: true},
		"patroni_replica":                      {Replica: true},
		"patroni_sync_standby":                 {SyncStandby: true},
		"patroni_quorum_standby":               {QuorumStandby: true},
		"patroni_xlog_paused":                  {ReplayPaused: true},
		"patroni_postgres_streaming":           {Streaming: true},
		"patroni_postgres_in_archive_recovery": {InArchiveRecovery: true},
		"patroni_cluster_unlocked":             {ClusterUnlocked: true},
		"patroni_failsafe_mode_is_active":      {FailsafeActive: true},
		"patroni_pending_restart":              {PendingRestart: true},
		"patroni_is_paused":                    {Paused: true},
	} {
		m := New("c", "n1", "v")
		m.SetPatroni(p)
		var on []string
		setLine := regexp.MustCompile(`(?m)^(patroni_\w+)\{.*\} 1$`)
		for _, match := range setLine.FindAllStringSubmatch(scrape(t, m), -1) {
			on = append(on, match[1])
		}
		if !slices.Equal(on, []string{name}) {
			t.Errorf("%s: series that are 1: %v", name, on)
		}
	}
}

func TestPostgresStateNumbers(t *testing.T) {
	for state, want := range map[PostgresState]string{
		0: "initializing new cluster", 4: "creating replica", 5: "running", 6: "starting", 12: "stopped",
		15: "unknown", -1: "unknown",
	} {
		if got := state.String(); got != want {
			t.Errorf("state %d is %q, want %q", int(state), got, want)
		}
	}
	require.EqualValues(t, 5, StateRunning, "the numbers of the states differ from Patroni's")
	require.EqualValues(t, 6, StateStarting)
	require.EqualValues(t, 12, StateStopped)
}

func TestScopeFollowsClusterName(t *testing.T) {
	m := New("c", "n1", "v")
	for _, step := range []struct{ name, scope string }{{"shop", "shop"}, {"15-main", "15-main"}, {"", "c"}} {
		s := fsm.NewState()
		s.Cluster.Settings.Name = step.name
		m.SetStatus(view.Status{State: s})
		for line := range strings.Lines(scrape(t, m)) {
			if !strings.HasPrefix(line, "#") && !strings.Contains(line, `scope="`+step.scope+`"`) {
				t.Fatalf("with the name %q: %s", step.name, line)
			}
		}
	}
}
