package sim

import (
	"slices"
	"strings"
	"testing"
)

// TestSeedDeterminesPlan checks that two runs of a seed inject the same faults even on the ordinary runtime, and that
// another seed plans others.
func TestSeedDeterminesPlan(t *testing.T) {
	t.Parallel()
	listInjected := func(w *World) (faults []string) {
		for _, line := range w.trace {
			if _, fault, ok := strings.Cut(line, " PLAN "); ok {
				faults = append(faults, fault)
			}
		}
		return faults
	}
	w := runSeed(t, 1)
	first, second := listInjected(w), listInjected(runSeed(t, 1))
	if len(first) == 0 || !slices.Equal(first, second) {
		t.Errorf("the first run injected\n%q\nand the second\n%q", first, second)
	}
	other := &World{seed: 2, machines: w.machines}
	if slices.Equal(w.planFaults(0), other.planFaults(0)) {
		t.Error("two seeds have the same plan")
	}
}
