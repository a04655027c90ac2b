package render

import (
	"time"

	"matriarch/internal/view"
)

// Time formats a time as every command prints it: in the local zone, with the zone's name.
func Time(t time.Time) string { return view.Time(t, nil) }

// ParseTime parses a timestamp in the format that the commands print, and reports whether it is valid. The timestamp
// must be in the given zone or in UTC. Other zones are refused, because Go would treat their abbreviations as UTC.
func ParseTime(text string, zone *time.Location) (time.Time, bool) {
	t, err := time.ParseInLocation(time.DateTime+" MST", text, zone)
	if err != nil { // Some zones have only an offset, and no name.
		t, err = time.Parse(time.DateTime+" -0700", text)
	}
	return t, err == nil && (text == view.Time(t, zone) || text == view.Time(t, time.UTC))
}

// Age formats the duration between the earlier time, then, and the current time, now.
func Age(now, then time.Time) string { return view.Span(now.Sub(then)) }
