package view_test

import (
	"testing"
	"time"

	"matriarch/internal/view"
)

func TestTimeReplacesAmbiguousAbbreviationByOffset(t *testing.T) {
	noon := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
	for want, zone := range map[string]*time.Location{
		"2026-01-02 13:00:00 CET":   time.FixedZone("CET", 3600),
		"2026-01-02 06:00:00 -0600": time.FixedZone("CST", -6*3600),
		"2026-01-02 17:30:00 +0530": time.FixedZone("IST", 5*3600+1800),
	} {
		if got := view.Time(noon, zone); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
