package render

import (
	"regexp"
	"time"

	"matriarch/internal/view"
)

// Time formats a time as every command prints it: in the local zone, with the zone's name.
func Time(t time.Time) string { return view.Time(t, nil) }

// ParseTime parses the output of Time in the given zone or in UTC. It refuses other zones, whose names Go would treat
// as UTC.
func ParseTime(text string, zone *time.Location) (time.Time, bool) {
	t, err := time.ParseInLocation(time.DateTime+" MST", text, zone)
	if err != nil { // Some zones have only an offset, and no name.
		t, err = time.Parse(time.DateTime+" -0700", text)
	}
	return t, err == nil && (text == view.Time(t, zone) || text == view.Time(t, time.UTC))
}

// timePattern matches a time. It also matches quoted names, commands and user input, so that times in them stay
// unchanged.
var timePattern = regexp.MustCompile(
	`"[^"]*"|'matriarch [^']*'|\d{4}-\d\d-\d\d(T[\d:]{8}(Z|[+-]\d\d:\d\d)| [\d:]{5,8} UTC)`,
)

// LocalTimes converts the times in a node's message to the local zone, which the node cannot know.
func LocalTimes(text string) string {
	return timePattern.ReplaceAllStringFunc(text, func(found string) string {
		for _, layout := range []string{time.RFC3339, time.DateTime + " UTC", "2006-01-02 15:04 UTC"} {
			if t, err := time.Parse(layout, found); err == nil {
				return Time(t)
			}
		}
		return found
	})
}

// Age formats the time from then to now.
func Age(now, then time.Time) string { return view.Span(now.Sub(then)) }
