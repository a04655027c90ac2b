package view

import (
	"cmp"
	"fmt"
	"time"
)

// Time formats a time for display. A nil zone means the local zone.
func Time(t time.Time, zone *time.Location) string {
	return formatWithZone(t, zone, time.DateTime)
}

// ExactTime is like Time, but includes any fraction of a second, to PostgreSQL's precision of a microsecond.
func ExactTime(t time.Time, zone *time.Location) string {
	return formatWithZone(t, zone, "2006-01-02 15:04:05.999999")
}

// Span formats an age or a duration, rounded down: "12 s", "5 min", "2 h", "3 days".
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

// formatWithZone formats t and appends the abbreviation of its time zone. If the abbreviation has several meanings, it
// appends the UTC offset instead, so that the result can be passed to `matriarch restore --to`.
func formatWithZone(t time.Time, zone *time.Location, layout string) string {
	t = t.In(cmp.Or(zone, time.Local))
	switch abbreviation, _ := t.Zone(); abbreviation {
	case "AST", "CDT", "CST", "IST", "PST", "SST":
		return t.Format(layout + " -0700")
	}
	return t.Format(layout + " MST")
}
