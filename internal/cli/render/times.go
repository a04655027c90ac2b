package render

import (
	"time"

	"matriarch/internal/view"
)

// Time formats a time as every command prints it: in the local zone, with the zone's name.
func Time(t time.Time) string { return view.Time(t, nil) }

// Age formats the duration between the earlier time, then, and the current time, now.
func Age(now, then time.Time) string { return view.Span(now.Sub(then)) }
