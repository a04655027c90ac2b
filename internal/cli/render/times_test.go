package render

import (
	"testing"
	"time"
	_ "time/tzdata"

	"matriarch/internal/view"
)

func TestPrintedTimesCanBeParsed(t *testing.T) {
	twice := time.Date(2026, 10, 25, 0, 30, 0, 0, time.UTC) // In Berlin, 02:30 occurs again an hour later.
	for _, name := range []string{"Europe/Berlin", "Europe/Istanbul", "Asia/Kathmandu", "America/New_York", "UTC"} {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, at := range []time.Time{twice, twice.Add(time.Hour)} {
			if got, ok := ParseTime(view.Time(at, zone), zone); !ok || !got.Equal(at) {
				t.Errorf("%s is read as %s, %v", view.Time(at, zone), got, ok)
			}
		}
		if got, ok := ParseTime("2026-10-25 02:30:00 JST", zone); ok {
			t.Errorf("%s: a foreign zone is read as %s", name, got)
		}
	}
}
