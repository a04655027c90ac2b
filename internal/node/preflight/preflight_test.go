package preflight

import (
	"slices"
	"testing"

	"matriarch/internal/config"
)

func TestReloadTriesAddressesThatTheNodeDoesNotOccupy(t *testing.T) {
	const trial = "127.0.0.1:7400"
	for change, want := range map[[2]string]bool{
		{trial, trial}: false, {"0.0.0.0:7400", trial}: false, {trial, ":7400"}: false,
		{"127.0.0.1:7401", trial}: true, {"127.0.0.2:7400", trial}: true, {"127.0.0.2:7400", "0.0.0.0:7400"}: true,
	} {
		c := checker{o: Options{Running: &config.Config{Listen: change[0]}}}
		if trials := c.listTrialAddresses(change[1]); slices.Contains(trials, trial) != want {
			t.Errorf("a change from %s to %s tries %v", change[0], change[1], trials)
		}
	}
}
