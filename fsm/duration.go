package fsm

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"matriarch/internal/util/message"
)

// FormatDuration formats d like time.Duration.String, but counts whole days and omits units that are zero: "7d",
// "1d12h", "1m", "1.5s". ParseDuration reads the result.
func FormatDuration(d time.Duration) string {
	if d < time.Minute {
		return d.String()
	}
	var b strings.Builder
	for i, unit := range []time.Duration{day, time.Hour, time.Minute} {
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

// ParseDuration parses text like time.ParseDuration, but also accepts a leading number of whole days, as in "7d" or
// "1d12h". A day has 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	inHours := text
	if count, rest, hasDays := strings.Cut(text, "d"); hasDays {
		if days, err := strconv.ParseUint(count, 10, 16); err == nil {
			inHours = fmt.Sprintf("%dh%s", days*24, rest)
		}
	}
	d, err := time.ParseDuration(inHours)
	if err != nil {
		return 0, message.Errorf("invalid duration %q:\nHINT: use a number and a unit, such as 30s, 5m, 12h or 7d",
			text)
	}
	return d, nil
}

// formatArgument returns the text of a setting's value, or of an argument of a reason or a condition.
func formatArgument(arg any) string {
	switch arg := arg.(type) {
	case time.Duration:
		return FormatDuration(arg)
	case GroupLabel:
		return string(arg)
	}
	return fmt.Sprint(arg)
}

// FormatCount returns a number with a noun whose plural ends in s, such as "1 member" or "2 members".
func FormatCount[N ~int | ~string](count N, noun string) string {
	if text := fmt.Sprint(count); text != "1" {
		return text + " " + noun + "s"
	}
	return "1 " + noun
}
