package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestFormatDuration(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 1500 * time.Millisecond: "1.5s", time.Minute: "1m", 90 * time.Second: "1m30s", time.Hour: "1h",
		time.Hour + time.Second: "1h1s", 36 * time.Hour: "1d12h", 168 * time.Hour: "7d",
	} {
		if got := FormatDuration(d); got != want {
			t.Errorf("FormatDuration(%s) = %q, want %q", d, got, want)
		}
	}
}

func TestParseDurationReadsFormattedDurations(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := time.Duration(rapid.Int64Range(-int64(day), 65535*int64(day)).Draw(t, "duration"))
		if got, err := ParseDuration(FormatDuration(d)); got != d || err != nil {
			t.Fatalf("%q was parsed as %s, error %v", FormatDuration(d), got, err)
		}
	})
}

func TestParseDurationRejectsInvalidText(t *testing.T) {
	for _, text := range []string{"", "d", "7", "-1d", "1.5d", "1d-1h", "1h1d", "1d1d", "99999999d", "1 d"} {
		d, err := ParseDuration(text)
		require.Error(t, err, "%q: %s", text, d)
	}
}
