package cmdutil

import (
	"fmt"
	"strings"
	"time"

	"matriarch/internal/cli/render"
)

// ParsePastTime parses a recovery target time, the value of --to. A time without a zone is interpreted in the location
// of the argument now. A time in the future is an error.
func ParsePastTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return now, Usagef("--to is missing: give a time, the name of a restore point, or latest")
	}
	zone := now.Location()
	if t, ok := render.ParseTime(text, zone); ok { // as 'matriarch backup list' writes it
		text = t.Format(time.RFC3339)
	}
	if utc, ok := strings.CutSuffix(text, " UTC"); ok {
		text, zone = utc, time.UTC
	}
	for _, layout := range []string{
		time.RFC3339, "2006-01-02 15:04:05Z07", "2006-01-02 15:04:05Z07:00",
		"2006-01-02 15:04:05", "2006-01-02 15:04", "2006-01-02T15:04:05", "2006-01-02T15:04",
	} {
		if t, err := time.ParseInLocation(layout, text, zone); err == nil {
			if t.After(now) {
				return t, fmt.Errorf("%s is in the future; it is %s", render.Time(t), render.Time(now))
			}
			return t, nil
		}
	}
	return now, Usagef("--to %q is not a time: write 2026-12-21 02:10:30, or 2026-12-21T02:10:30+01:00", text)
}
