package message

import (
	"fmt"
	"strings"
	"time"
)

// FormatDuration formats d like time.Duration.String, but counts whole days and omits units that are zero: "7d",
// "1d12h", "1m", "1.5s". Packages above internal/util call it as fsm.FormatDuration.
func FormatDuration(d time.Duration) string {
	if d < time.Minute {
		return d.String()
	}
	var b strings.Builder
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute} {
		if d >= unit {
			fmt.Fprintf(&b, "%d%c", int64(d/unit), "dhm"[i])
			d %= unit
		}
	}
	if d > 0 {
		b.WriteString(d.String())
	}
	return b.String()
}
