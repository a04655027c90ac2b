package cmdutil

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestParsePastTime(t *testing.T) {
	for _, tc := range []struct{ local, text, want string }{ // want is a time in UTC, or part of the error.
		{"UTC", "2026-12-25 22:43:40.123 CET", "2026-12-25T21:43:40.123Z"},
		{"Europe/Paris", "2026-12-25 22:43:40.123 GMT", "2026-12-25T22:43:40.123Z"},
		{"UTC", "2026-12-25 22:43:40 +0100", "2026-12-25T21:43:40Z"},
		{"UTC", "2026-12-25 22:43+01", "2026-12-25T21:43:00Z"},
		{"UTC", "2026-12-25T22:43:40-03:30", "2026-12-26T02:13:40Z"},
		{"Europe/Paris", "2026-12-25T22:43:40Z", "2026-12-25T22:43:40Z"},
		{"UTC", "2026-07-01 12:00 Europe/Paris", "2026-07-01T10:00:00Z"},
		{"Europe/Paris", "2026-10-25 01:59", "2026-10-24T23:59:00Z"},
		{"Europe/Paris", "2026-10-25 03:00", "2026-10-25T02:00:00Z"},
		{"Europe/Paris", "2026-10-25 02:30 CEST", "2026-10-25T00:30:00Z"},
		{"America/Chicago", "2026-11-01 01:30 CST", "2026-11-01T07:30:00Z"},
		{"Asia/Shanghai", "2026-11-01 01:30 CST", "2026-10-31T17:30:00Z"},
		{"UTC", "2026-11-01 01:30 CST", "unknown or ambiguous time zone"},
		{"UTC", "2026-11-01 01:30 XYZ", "unknown or ambiguous time zone"},
		{"UTC", "2026-11-01 01:30 UTC+1", "unknown or ambiguous time zone"},
		{"UTC", "2026-11-01 01:30 Europe/Nowhere", "unknown or ambiguous time zone"},
		{"Europe/Paris", "2026-10-25 02:30", "'2026-10-25 02:30:00+02:00' or '2026-10-25 02:30:00+01:00'"},
		{"UTC", "2026-10-25 02:30 Europe/Paris", "is ambiguous"},
		{"Europe/Paris", "2026-03-29 02:30", "does not exist"},
		{"UTC", "2026-02-30 02:30", "is not a time"},
		{"UTC", "2027-02-01 02:30", "is in the future"},
	} {
		local, err := time.LoadLocation(tc.local)
		if err != nil {
			t.Fatal(err)
		}
		at, err := ParsePastTime(tc.text, time.Date(2027, 1, 1, 0, 0, 0, 0, local))
		got := at.UTC().Format(time.RFC3339Nano)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("ParsePastTime(%q) in %s = %q, want %q", tc.text, tc.local, got, tc.want)
		}
	}
}
