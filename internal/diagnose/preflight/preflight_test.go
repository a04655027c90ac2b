package preflight

import (
	"testing"

	"matriarch/internal/config"
)

func TestReloadTriesAddressesThatTheNodeDoesNotOccupy(t *testing.T) {
	const address, anyPort, refused = "127.0.0.1:7400", "127.0.0.1:0", ""
	for change, want := range map[[2]string]string{
		{address, address}: anyPort, {"0.0.0.0:7400", address}: anyPort, {address, ":7400"}: refused,
		{"127.0.0.1:7401", address}: address, {"127.0.0.2:7400", address}: address,
	} {
		c := checker{o: Options{Running: &config.Config{Listen: change[0]}}}
		if got, err := c.chooseTrialAddress("listen", change[1]); got != want || (err != nil) != (want == refused) {
			t.Errorf("a change from %s to %s: got %q, %v, want %q", change[0], change[1], got, err, want)
		}
	}
}
