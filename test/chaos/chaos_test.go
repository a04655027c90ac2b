package main

import (
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/workload"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

func TestSeedDeterminesFaultPlan(t *testing.T) {
	opt := cmp.AllowUnexported(fault{})
	if diff := cmp.Diff(planFaults(7, 10*time.Minute, nil), planFaults(7, 10*time.Minute, nil), opt); diff != "" {
		t.Error(diff)
	}
	if cmp.Equal(planFaults(7, 10*time.Minute, nil), planFaults(8, 10*time.Minute, nil), opt) {
		t.Error("two different seeds produced the same plan")
	}
	seen, frozen := map[string]bool{}, excludedKinds(false, nil)
	for _, f := range planFaults(1, 2*time.Hour, frozen) {
		seen[f.kind] = true
		if frozen[f.kind] {
			t.Errorf("%s is in the plan although its kind is excluded", f)
		}
	}
	for _, k := range kinds {
		if !seen[k.name] && !frozen[k.name] {
			t.Errorf("%s never occurs in the plan", k.name)
		}
	}
}

func TestTwoPrimaries(t *testing.T) {
	at := func(node int, timeline uint64, from, to int) ack {
		return ack{node: node, timeline: timeline, from: time.Duration(from), to: time.Duration(to)}
	}
	for name, tt := range map[string]struct {
		acks []ack
		want int
	}{
		"consecutive primaries":        {[]ack{at(0, 1, 0, 5), at(1, 2, 6, 8), at(0, 3, 9, 12)}, 0},
		"delayed acknowledgement":      {[]ack{at(1, 2, 6, 8), at(0, 1, 0, 20)}, 0},
		"former primary still commits": {[]ack{at(0, 1, 0, 5), at(1, 2, 6, 8), at(0, 1, 9, 12)}, 1},
		"two servers on one timeline":  {[]ack{at(0, 2, 0, 5), at(1, 2, 6, 8)}, 1},
		"interleaved writes on two primaries": {
			[]ack{at(0, 1, 0, 2), at(1, 2, 1, 3), at(0, 1, 3, 4), at(0, 1, 4, 6), at(1, 2, 5, 7)}, 1,
		},
	} {
		if got := findTwoPrimaries(tt.acks); len(got) != tt.want {
			t.Errorf("%s: %v, want %d", name, got, tt.want)
		}
	}
}

func TestLinearizable(t *testing.T) {
	op := func(kind string, old, v int64, a registerResult, from, to int64) porcupine.Operation {
		return porcupine.Operation{Input: registerOp{1, kind, old, v}, Output: a, Call: from, Return: to}
	}
	done, swapped, unknown := registerResult{known: true}, registerResult{known: true, set: true}, registerResult{}
	read := func(v, from, to int64) porcupine.Operation {
		return op("read", 0, 0, registerResult{known: true, v: v}, from, to)
	}
	type history = []porcupine.Operation
	for name, tt := range map[string]struct {
		ops  history
		want porcupine.CheckResult
	}{
		"read returns the written value": {history{op("write", 0, 5, done, 0, 1), read(5, 2, 3)}, porcupine.Ok},
		"stale read":                     {history{op("write", 0, 5, done, 0, 1), read(0, 2, 3)}, porcupine.Illegal},
		"unacknowledged write appears late": {
			history{op("write", 0, 5, unknown, 0, 1), read(0, 2, 3), read(5, 4, 5)}, porcupine.Ok,
		},
		"unacknowledged write appears and disappears": {
			history{op("write", 0, 5, unknown, 0, 1), read(5, 2, 3), read(0, 4, 5)}, porcupine.Illegal,
		},
		"swap from the initial value": {history{op("cas", 0, 5, swapped, 0, 1), read(5, 2, 3)}, porcupine.Ok},
		"two swaps from the same value": {
			history{op("cas", 0, 5, swapped, 0, 1), op("cas", 0, 6, swapped, 2, 3)}, porcupine.Illegal,
		},
	} {
		if got, _ := checkLinearizable(tt.ops, time.Minute); got != tt.want {
			t.Errorf("%s: %s, want %s", name, got, tt.want)
		}
	}
}

func TestSelectProcesses(t *testing.T) {
	all := []process{
		{1, 0, "matriarch", "/bin/matriarch run --config x "},
		{2, 1, "matriarch", "/bin/matriarch sentinel --socket y "},
		{3, 2, "postgres", "postgres -D z "},
		{4, 3, "postgres", "walwriter"},
		{5, 3, "postgres", "app"},
	}
	for what, want := range map[string]int{"agent": 1, "sentinel": 2, "postmaster": 3, "backend": 5} {
		if got := selectProcesses(all, what, 3); len(got) != 1 || got[0].pid != want {
			t.Errorf("%s: %v", what, got)
		}
	}
	if got := selectProcesses(all, "host", 0); len(got) != len(all) {
		t.Errorf("selected %v for the host, want all processes", got)
	}
}

func TestMain(m *testing.M) {
	if os.Getenv(insideVar) != "" { // TestIncidents has re-executed this binary inside the sandbox
		main()
		return
	}
	os.Exit(cluster.Main(m))
}

// TestIncidents runs the shortest scenarios. `make chaos SCENARIO=all` runs all of them. A scenario also fails if
// stalls of the test machine make every attempt inconclusive, because an unexpected failover then recurred each time.
func TestIncidents(t *testing.T) {
	full.Only(t)
	if testing.Short() {
		t.Skip("runs a real cluster")
	}
	if os.Geteuid() != 0 {
		t.Skip("network namespaces require root")
	}
	exe := cluster.Program(t)
	for _, name := range []string{"short-stall", "killed-while-stopping"} {
		t.Run(name, func(t *testing.T) {
			out := t.ArtifactDir()
			if err := mainErr([]string{"-scenario", name, "-matriarch", exe, "-out", out}); err != nil {
				t.Errorf("%v: its trace and logs are in %s", err, out)
			}
		})
	}
}

func TestScenarios(t *testing.T) {
	known := (&nemesis{f: &lab{}}).hostInjectors()
	maps.Copy(known, (&nemesis{}).scenarioInjectors())
	maps.Copy(known, (&nemesis{}).clientInjectors())
	for _, s := range scenarios {
		resolved, err := scenarioNamed(s.name)
		require.NoError(t, err)
		var begin time.Duration
		for _, f := range resolved.faults {
			begin += f.after
			if known[f.kind] == nil && cutRules(f, f.node) == nil {
				t.Errorf("%s: fault kind %q is not implemented", s.name, f.kind)
			}
			if excludedKinds(s.early, nil)[f.kind] {
				t.Errorf("%s: %q requires early failover", s.name, f.kind)
			}
			same := func(o fault) bool { return o.kind == f.kind && o.after == begin && o.node == f.node }
			if !slices.ContainsFunc(s.faults, same) {
				t.Errorf("%s: %s does not start at %s", s.name, f, begin)
			}
		}
	}
}

func TestScenarioLimits(t *testing.T) {
	s := scenario{maxGap: 5 * time.Second, keepsPrimary: true}
	for name, tt := range map[string]struct {
		last         int
		gap, stall   time.Duration
		violations   int
		inconclusive bool
	}{
		"nothing happened":               {h1, time.Second, time.Second, 0, false},
		"primary changed":                {h2, time.Second, excusableStall - 1, 1, false},
		"primary changed during a stall": {h2, time.Second, excusableStall, 0, true},
		"write gap too long":             {h1, 6 * time.Second, time.Second - 1, 1, false},
		"write gap explained by a stall": {h1, 6 * time.Second, time.Second, 0, false},
		"write gap during a long stall":  {h1, 20 * time.Second, time.Minute, 0, true},
	} {
		began := time.Unix(1000, 0)
		l := &load{numbers: workload.LedgerOf(workload.Ack{At: began}, workload.Ack{At: began.Add(tt.gap)})}
		l.sampler.acks = []ack{{node: h1}, {node: tt.last}}
		v := verdict{began: began, loads: []*load{l}, stall: tt.stall}
		inconclusive := s.checkLimits(&v) != nil
		if len(v.violations) != tt.violations || inconclusive != tt.inconclusive {
			t.Errorf("%s: violations %q, inconclusive: %t", name, v.violations, inconclusive)
		}
	}
}

func TestOutageReport(t *testing.T) {
	zero := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	ms := func(n int) time.Time { return zero.Add(time.Duration(n) * time.Millisecond) }
	l := &load{
		group:   1,
		numbers: workload.LedgerOf(workload.Ack{At: ms(150)}, workload.Ack{At: ms(3150)}, workload.Ack{At: ms(5000)}),
	}
	for _, n := range []int{0, 100, 200, 1900, 2000, 2100, 9000} { // the times of the acknowledged samples
		l.sampler.acks = append(l.sampler.acks, ack{at: ms(n)})
	}
	slices.Reverse(l.sampler.acks)
	v := verdict{
		began:    ms(150),
		loads:    []*load{{group: 0, numbers: &workload.Ledger{}}, l},
		injected: []injectedFault{{fault{kind: "cut node", lasts: time.Second, group: 1}, ms(300), h4}},
	}
	want := "cut node for 1s, 1 times: no node acknowledged writes for 1700 ms (1700 to 1700), " +
		"where 0 means less than 200ms; a client with a timeout of 3s got no response for 3000 ms (3000 to 3000)\n"
	if diff := cmp.Diff(want, v.outageReport()); diff != "" {
		t.Error(diff)
	}
}

func TestRunFailsIfEveryAttemptIsInconclusive(t *testing.T) {
	stalled := exec.CommandContext(t.Context(), "sh", "-c", "exit "+strconv.Itoa(exitStalled)).Run()
	for stalls, want := range map[int]error{0: nil, maxAttempts - 1: nil, maxAttempts: errStalled} {
		attempts := 0
		_, err := runWithRetries(func([]string) (bool, error) {
			attempts++
			if attempts <= stalls {
				return true, stalled
			}
			return true, nil
		}, nil)
		require.ErrorIs(t, err, want, "%d inconclusive attempts", stalls)
	}
}
