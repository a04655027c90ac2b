package e2e

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
)

// TestConcurrentConfigChanges starts several changes concurrently. All of them must succeed and be in effect
// afterwards.
func TestConcurrentConfigChanges(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	n := c.Bootstrap("n1")
	c.WaitHealthy()
	settings := []string{
		"ttl=31s", "degrade_after=7s", "restart_wait=41s", "dead_voter_after=53s", "maximum_clock_skew=11s",
		"check_timeline=true", "leader_avoid=false", "rewind_failure=stop",
	}
	parameters := []string{"work_mem=5MB", "geqo=off", "jit=off", "temp_buffers=9MB", "enable_sort=off"}
	var all sync.WaitGroup
	start := func(args ...string) {
		all.Go(func() {
			if r := n.CLI(append([]string{"config", "set"}, args...)...); r.Code != 0 {
				t.Errorf("%v: %+v", args, r)
			}
		})
	}
	for _, s := range settings {
		start(s)
	}
	for _, p := range parameters {
		start("-p", p)
	}
	all.Wait()
	state := c.State()
	var got []string
	for _, s := range fsm.ClusterSettings(&state.Cluster.Settings) {
		got = append(got, s.Key+"="+s.Get())
	}
	for _, want := range settings {
		if !slices.Contains(got, want) {
			t.Errorf("%s was undone", want)
		}
	}
	values := state.ParametersOf(n.ID(), state.RevisionOf(n.ID())).Values
	for _, p := range parameters {
		if name, want, _ := strings.Cut(p, "="); values[name] != want {
			t.Errorf("%s was undone", p)
		}
	}
}
