package view

import (
	"cmp"
	"fmt"
	"time"
)

// Time is the one format of times. A nil zone is the local one.
func Time(t time.Time, zone *time.Location) string {
	return t.In(cmp.Or(zone, time.Local)).Format("2006-01-02 15:04:05 MST")
}

// Span is the one format of ages: 12 s, 5 min, 2 h, 3 days. It rounds down.
func Span(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(d, 0)/time.Second)
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 2*day:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/day)
}
