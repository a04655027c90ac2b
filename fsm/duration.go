package fsm

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"matriarch/internal/util/message"
)

// FormatDuration formats d with whole days, and without units that are zero: "7d", "1d12h", "1m", "1.5s".
// ParseDuration reads the result.
func FormatDuration(d time.Duration) string { return message.FormatDuration(d) }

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
