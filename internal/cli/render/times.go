package render

import (
	"regexp"
	"time"

	"matriarch/internal/view"
)

// Time is how every verb prints a time: local, with its zone.
func Time(t time.Time) string { return view.Time(t, nil) }

// ParseTime reads a time as stamp prints it, in that zone or in UTC. Go would take the name of any other zone for UTC.
func ParseTime(text string, zone *time.Location) (time.Time, bool) {
	t, err := time.ParseInLocation(time.DateTime+" MST", text, zone)
	if err != nil { // some zones have an offset for a name
		t, err = time.Parse(time.DateTime+" -0700", text)
	}
	return t, err == nil && (text == view.Time(t, zone) || text == view.Time(t, time.UTC))
}

// timeInText also matches what is quoted, which stays as it is: a name, a command, or the user's own input.
var timeInText = regexp.MustCompile(`"[^"]*"|'matriarch [^']*'|\d{4}-\d\d-\d\d(T[\d:]{8}(Z|[+-]\d\d:\d\d)| [\d:]{5,8} UTC)`)

// LocalTimes rewrites the times in a sentence of a node, which cannot know the reader's zone.
func LocalTimes(text string) string {
	return timeInText.ReplaceAllStringFunc(text, func(found string) string {
		for _, layout := range []string{time.RFC3339, time.DateTime + " UTC", "2006-01-02 15:04 UTC"} {
			if t, err := time.Parse(layout, found); err == nil {
				return Time(t)
			}
		}
		return found
	})
}

func Age(now, then time.Time) string { return view.Span(now.Sub(then)) }
