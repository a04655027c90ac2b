package main

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

var zero = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func at(ms int) time.Time { return zero.Add(time.Duration(ms) * time.Millisecond) }

func op(from, to int, code string) sample { return sample{at(from), at(to), code} }

func TestLongestGap(t *testing.T) {
	tests := []struct {
		name    string
		samples []sample
		want    int
	}{
		{"gap starts before the event", []sample{op(-30, -20, ""), op(-10, 480, ""), op(490, 900, "")}, 500},
		{
			"errors do not end a gap",
			[]sample{op(-5, -1, ""), op(10, 20, "08006"), op(30, 40, "08006"), op(50, 300, ""), op(310, 1000, "")},
			700,
		},
		{
			"gap before the event is ignored",
			[]sample{op(-900, -800, ""), op(-400, -10, ""), op(0, 10, ""), op(10, 1000, "")},
			990,
		},
		{"no success after the event", []sample{op(-20, -10, "")}, 1010},
		{"no samples", nil, 1000},
		{"gap at the end of the window", []sample{op(-5, -1, ""), op(0, 100, ""), op(100, 150, "")}, 850},
		{
			"gap after the window is ignored",
			[]sample{op(-5, -1, ""), op(0, 500, ""), op(500, 1000, ""), op(1000, 5000, "")},
			501,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := longestGap(tt.samples, at(0), at(1000)); got != time.Duration(tt.want)*time.Millisecond {
				t.Errorf("gap is %s, want %d ms", got, tt.want)
			}
		})
	}
}

func TestGapAtFindsTheLongestGap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var samples []sample
		now := -200
		for range rapid.IntRange(0, 30).Draw(t, "count") {
			to := now + rapid.IntRange(1, 300).Draw(t, "took")
			samples = append(samples, op(now, to, rapid.SampledFrom([]string{"", "", "08006"}).Draw(t, "code")))
			now = to
		}
		event, end := at(0), at(max(now, 1))
		from, gap := gapAt(samples, event, end)
		if want := longestGap(samples, event, end); gap != want {
			t.Fatalf("gap %s, want %s", gap, want)
		}
		for _, s := range samples {
			if s.code == "" && s.to.After(from) && s.to.Before(from.Add(gap)) {
				t.Fatalf("a success at %s lies inside the gap of %s from %s", s.to.Sub(zero), gap, from.Sub(zero))
			}
		}
	})
}

func TestClientResult(t *testing.T) {
	c := &client{name: "insert", rows: 2, samples: []sample{
		op(-2500, -2400, "57P01"), op(-2300, -1990, ""), op(-1900, -1700, ""), op(-1700, -1500, ""), op(-1500, -50, ""),
		op(-20, 400, ""), op(400, 410, "57P01"), op(410, 1000, ""),
	}}
	c.recordRows(1, true, nil)
	c.recordRows(3, true, nil)
	want := clientResult{
		Client: "insert", GapMS: 600, SlowestMS: 590, CalmMS: 1450, Done: 6,
		Errors: map[string]int{"57P01": 1}, Acked: 4,
	}
	if diff := cmp.Diff(want, c.result(at(0), at(1000))); diff != "" {
		t.Error(diff)
	}
}

func TestCountsLostAndTornRows(t *testing.T) {
	c := &client{rows: 2}
	for _, first := range []int64{10, 20, 30} {
		c.recordRows(first, true, nil)
		c.recordRows(first+30, true, io.EOF)
	}
	lost, torn := c.missing([]int64{10, 11, 20, 50, 51, 61})
	require.Equal(t, 3, lost)
	require.Equal(t, 1, torn)
}

func TestSpread(t *testing.T) {
	for _, tt := range []struct {
		values []float64
		want   spread
	}{
		{nil, spread{}},
		{[]float64{7}, spread{7, 7, 7, 1}},
		{[]float64{9, 1}, spread{5, 1, 9, 2}},
		{[]float64{3, 9, 1}, spread{3, 1, 9, 3}},
		{[]float64{4, 1, 100, 2}, spread{3, 1, 100, 4}},
	} {
		if diff := cmp.Diff(tt.want, spreadOf(tt.values)); diff != "" {
			t.Errorf("%v: %s", tt.values, diff)
		}
	}
}

func TestErrorCode(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want string
	}{
		{fmt.Errorf("insert: %w", &pgconn.PgError{Code: "57P01"}), "57P01"},
		{errors.Join(syscall.ECONNREFUSED, &pgconn.PgError{Code: "57P03"}), "57P03"},
		{errors.Join(syscall.ECONNREFUSED, pgconn.ErrReadOnlyConnection), "no primary"},
		{fmt.Errorf("dial: %w", syscall.ECONNREFUSED), "refused"},
		{fmt.Errorf("read: %w", io.ErrUnexpectedEOF), "connection lost"},
		{context.DeadlineExceeded, "timeout"},
		{errors.New("strange"), "other: strange"},
	} {
		if got := errorCode(tt.err); got != tt.want {
			t.Errorf("%v: %q, want %q", tt.err, got, tt.want)
		}
	}
}

func TestPauseLine(t *testing.T) {
	line := `{"time":"2026-01-02T03:04:05.5Z","level":"info",` +
		`"msg":"resumed the queries that were paused for a switchover or restart",` +
		`"lock_time":"12.5ms","stage_time":"3ms","commit_time":"1.25ms","paused_for":"1.2s"}`
	want := []step{{"lock", 12.5}, {"rows", 3}, {"write", 1.25}, {"held", 1200}}
	if diff := cmp.Diff(want, parsePauseLine([]byte(line), zero)); diff != "" {
		t.Error(diff)
	}
	for name, got := range map[string][]step{
		"an earlier pause": parsePauseLine([]byte(line), zero.Add(time.Second)),
		"another line":     parsePauseLine([]byte(`{"time":"2026-01-02T03:04:06Z","msg":"decided"}`), zero),
		"no time":          parsePauseLine([]byte(`{"msg":"pause over","lock":"1ms"}`), zero),
	} {
		if got != nil {
			t.Errorf("%s: got %v, want nil", name, got)
		}
	}
}

func TestSelectScenarios(t *testing.T) {
	got, err := selectScenarios("agent-kill, worker-switchover")
	require.NoError(t, err)
	require.Len(t, got, 2)
	require.Equal(t, "agent-kill", got[0].Name)
	require.Equal(t, "worker-switchover", got[1].Name)
	_, err = selectScenarios("worker-switchover,nothing")
	if err == nil || !strings.Contains(err.Error(), "must be one of worker-switchover,") {
		t.Errorf("an unknown name returned %v", err)
	}
	if all, err := selectScenarios(""); err != nil || len(all) != len(scenarios()) {
		t.Errorf("an empty list returned %d scenarios, %v", len(all), err)
	}
}

// fakeRun returns a run in which every client has a gap of the given number of milliseconds at the event.
func fakeRun(system string, gap int, failed string) run {
	sc := scenarios()[0]
	r := run{
		System: system, Scenario: sc.Name, At: zero, shown: 3 * time.Second, TookMS: 900, Failed: failed,
		Switched: switchoverResult{Steps: []step{{"check", float64(gap)}}, PausedMS: float64(gap)},
	}
	for _, k := range kinds() {
		c := client{kind: k, samples: []sample{
			op(-100, -90, ""), op(-20, -10, ""), op(-10, gap-10, ""),
			op(gap, gap+1, "08006"), op(gap+1, gap+9, ""), op(gap+9, 2999, ""),
		}}
		r.samples = append(r.samples, c.samples)
		r.Clients = append(r.Clients, c.result(r.At, r.At.Add(r.shown)))
	}
	return r
}

func TestSummaryExcludesFailedRuns(t *testing.T) {
	res := &results{Systems: map[string]string{"matriarch": "", "patroni": ""}}
	for _, gap := range []int{2100, 2500, 2200} {
		res.Each = append(res.Each, fakeRun("matriarch", gap, ""))
	}
	res.Each = append(res.Each, fakeRun("matriarch", 2950, "it broke"), fakeRun("patroni", 2900, ""))
	scs := scenarios()[:1]
	res.summarise(scs)
	own, peer := res.Summary[0], res.Summary[1]
	require.Equal(t, "matriarch", own.System)
	require.Equal(t, 3, own.Runs)
	require.Equal(t, 1, own.Failed)
	if diff := cmp.Diff(spread{2200, 2100, 2500, 3}, own.Clients[0].GapMS); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(spread{2200, 2100, 2500, 3}, own.PausedMS); diff != "" {
		t.Error(diff)
	}
	if own.Clients[0].Errors["08006"] != 3 || own.Clients[0].Ratio != 0 {
		t.Errorf("errors %v, ratio %v", own.Clients[0].Errors, own.Clients[0].Ratio)
	}
	if got, want := peer.Clients[0].Ratio, 2900.0/2200; got != want {
		t.Errorf("ratio %v, want %v", got, want)
	}
	text := res.table(scs)
	for _, want := range []string{
		"WORKER SWITCHOVER", "3 runs and 1 that FAILED", "3 x 08006", "check 2200 (2500)", "1.3",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
}

func TestChartIsWellFormed(t *testing.T) {
	sc := scenarios()[0]
	res := &results{
		Systems: map[string]string{"matriarch": "", "patroni": ""},
		Each:    []run{fakeRun("matriarch", 300, ""), fakeRun("patroni", 2500, "")},
	}
	dir := t.TempDir()
	require.NoError(t, drawScenario(dir, sc, res))
	b, err := os.ReadFile(filepath.Join(dir, sc.Name+".svg"))
	require.NoError(t, err)
	paths := 0
	for d := xml.NewDecoder(strings.NewReader(string(b))); ; {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err, "%s", b)
		if e, ok := token.(xml.StartElement); ok && e.Name.Local == "path" {
			paths++
		}
	}
	// Each system has two paths that mark the event. Each lane has the grid lines, one path for successes and one for
	// errors.
	if want := 2 * (2 + len(kinds())*(len(gridLines())+2)); paths != want {
		t.Errorf("%d paths, want %d", paths, want)
	}
	for _, k := range kinds() {
		if !strings.Contains(string(b), k.name) {
			t.Errorf("no lane for %q", k.name)
		}
	}
}

func TestPatroniConfiguration(t *testing.T) {
	o := options{dir: t.TempDir(), pgBin: "/opt/pg/bin"}
	p := &patroni{
		dir: o.dir, pgBin: o.pgBin, uid: os.Getuid(), gid: os.Getgid(), etcdEndpoint: []string{"127.0.78.1:2379"},
		nodes: []patroniNode{{"work1-2", 1, "127.0.78.22", filepath.Join(o.dir, "work1-2")}},
	}
	p.timeouts = patroniPeers["patroni-fast"]
	require.NoError(t, p.prepare())
	b, err := os.ReadFile(p.nodes[0].config())
	require.NoError(t, err)
	for _, want := range []string{
		"name: work1-2\n",
		"  group: 1\n",
		"  bin_dir: /opt/pg/bin\n  pgpass:",
		"  hosts:\n  - 127.0.78.1:2379\ncitus:",
		"synchronous_mode: true",
		"ttl: 20\n    loop_wait: 1\n    retry_timeout: 3\n",
	} {
		if !strings.Contains(string(b), want) {
			t.Errorf("%q is missing in\n%s", want, b)
		}
	}
}

func TestMilestones(t *testing.T) {
	const log = `{"time":"2026-01-01T00:00:00.5Z","rule":"C400"}
{"time":"2026-01-01T00:00:01.9Z","event":"failover"}
{"time":"2026-01-01T00:00:01.8Z","event":"failover"}
time=2026-01-01T00:00:01.25Z msg="promotion requested"
time=2026-01-01T00:00:03Z msg="PostgreSQL exited"
`
	got := findMilestones(log, time.Date(2026, 1, 1, 0, 0, 1, 0, time.UTC))
	if want := []step{{"promotion ordered", 250}, {"open", 800}}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
