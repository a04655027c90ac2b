package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
)

var epoch = time.Unix(1000, 0)

// observeTimelines converts one string for the client, and one for each host, into observations. Each character is one
// second: + passed, - failed, ? uninformed, r commits at risk, and a dot for not asked.
func observeTimelines(timelines ...string) (observations []observation, end time.Time) {
	results := map[byte]result{'+': passed, '-': failed, '?': uninformed, 'r': commitsAtRisk, '.': notAsked}
	for second := range timelines[0] {
		for i, timeline := range timelines {
			at := epoch.Add(time.Duration(second) * time.Second)
			observations = append(observations, observation{at: at, source: i - 1, result: results[timeline[second]]})
		}
	}
	return observations, epoch.Add(time.Duration(len(timelines[0])) * time.Second)
}

func TestFindDisagreements(t *testing.T) {
	for name, tt := range map[string]struct{ timelines, want []string }{
		"agreement":                 {[]string{"++--++", "++--++"}, nil},
		"late in both directions":   {[]string{"+---++", "+++--+"}, []string{"h1 passes 1-3", "h1 fails 4-5"}},
		"until the end":             {[]string{"++----", "++++++"}, []string{"h1 passes 2-6"}},
		"interrupted":               {[]string{"--+---", "++++++"}, []string{"h1 passes 0-2", "h1 passes 3-6"}},
		"direction changes":         {[]string{"---+++", "+++---"}, []string{"h1 passes 0-3", "h1 fails 3-6"}},
		"one host is wrong":         {[]string{"------", "------", "++++++"}, []string{"h2 passes 0-6"}},
		"one host raises an alarm":  {[]string{"++++++", "++++++", "------"}, []string{"h2 fails 0-6"}},
		"isolated host":             {[]string{"++++++", "++++++", "??????"}, nil},
		"no host knows":             {[]string{"++++++", "+++...", "??????"}, []string{"h2 fails 3-6"}},
		"unknown during an outage":  {[]string{"------", "??????"}, nil},
		"commits at risk":           {[]string{"+++---", "rrrrrr"}, nil},
		"host is off":               {[]string{"------", "++...."}, []string{"h1 passes 0-2"}},
		"the client has not begun":  {[]string{"......", "+++---"}, nil},
		"the kind of failure moves": {[]string{"++++++", "--??--"}, []string{"h1 fails 0-6"}},
	} {
		var got []string
		for _, d := range findDisagreements(observeTimelines(tt.timelines...)) {
			from, result := d.From.Sub(epoch), map[bool]string{true: "passes", false: "fails"}[d.checkPasses]
			got = append(got, fmt.Sprintf("%s %s %.0f-%.0f", host(d.node), result, from.Seconds(),
				(from+d.Took).Seconds()))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestFormatDisagreements(t *testing.T) {
	observations, end := observeTimelines("+-----++++++", "+++-----++++")
	faults := []injectedFault{
		{fault{kind: "harmful", lasts: 4 * time.Second}, epoch.Add(time.Second), h1},
		{fault{kind: "harmless", lasts: time.Second}, epoch.Add(10 * time.Second), h1},
	}
	table := formatDisagreements(findDisagreements(observations, end), findClientOutages(observations, end), faults)
	if got := strings.Join(strings.Fields(table), " "); !strings.HasSuffix(got,
		"failed harmful 5.0s 2.0s 2.0s harmless 0.0s 0.0s 0.0s") {
		t.Error(table)
	}
}

func TestClassifyFailedCheck(t *testing.T) {
	overridden := view.Problem{Code: "sync-overridden", Grade: view.Risk, Group: fsm.NoGroup}
	unknown := view.Problem{Code: "health-unknown", Grade: view.Down}
	for name, tt := range map[string]struct {
		leader   string
		stale    bool
		problems []view.Problem
		want     result
	}{
		"no leader":          {"", false, []view.Problem{unknown}, uninformed},
		"stale":              {"h1", true, nil, uninformed},
		"unknown health":     {"h1", false, []view.Problem{unknown}, failed},
		"only a risk":        {"h1", false, []view.Problem{overridden}, commitsAtRisk},
		"a risk and more":    {"h1", false, []view.Problem{unknown, overridden}, failed},
		"no reason is given": {"h1", false, nil, failed},
	} {
		var sent, received view.Cluster
		sent.Raft.Leader, sent.Summary.Stale, sent.Problems = tt.leader, tt.stale, tt.problems
		out, _ := json.Marshal(sent)
		require.NoError(t, json.Unmarshal(out, &received))
		if got, _ := classifyFailedCheck(received); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}

func TestOnlySelectsFaults(t *testing.T) {
	o, err := parse([]string{"-scenario", "client-faults", "-only", "lock pg_class,cut node"})
	if want := 2*time.Second + 4*clientFaultDuration + 3*clientFaultPause; err != nil || o.total != want {
		t.Errorf("the run takes %s, want %s: %v", o.total, want, err)
	}
	for _, args := range [][]string{{"-scenario", "client-faults", "-only", "typo"}, {"-only", "cut node"}} {
		_, err := parse(args)
		require.Error(t, err, args)
	}
}
