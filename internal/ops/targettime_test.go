package ops

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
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
		{"America/Chicago", "2026-11-01 01:30 CST", "a UTC offset such as -06:00, or a zone name"},
		{"Asia/Shanghai", "2026-11-01 01:30 CST", "unknown or ambiguous time zone"},
		{"Asia/Kolkata", "2026-11-01 01:30 IST", "unknown or ambiguous time zone"},
		{"Asia/Manila", "2026-11-01 01:30 PST", "unknown or ambiguous time zone"},
		{"Pacific/Guam", "2026-11-01 10:30 ChST", "2026-11-01T00:30:00Z"},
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
		require.NoError(t, err)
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

func TestParseSchedule(t *testing.T) {
	paris, err := time.LoadLocation("Europe/Paris")
	require.NoError(t, err)
	for _, tc := range []struct{ now, text, want string }{ // want is a time in UTC, or part of the error.
		{"2026-07-01T10:00:00Z", "12:01", "2026-07-01T10:01:00Z"},
		{"2026-07-01T10:00:00Z", "12:00", "2026-07-02T10:00:00Z"},
		{"2026-03-28T12:00:00Z", "02:30", "does not exist"},
		{"2026-03-28T12:00:00Z", "03:30", "2026-03-29T01:30:00Z"},
		{"2026-03-29T01:10:00Z", "02:30", "2026-03-30T00:30:00Z"},
		{"2026-10-24T12:00:00Z", "02:30", "'2026-10-25 02:30:00+02:00' or '2026-10-25 02:30:00+01:00'"},
		{"2026-10-25T00:45:00Z", "02:30", "is ambiguous"},
		{"2026-10-25T01:45:00Z", "02:30", "2026-10-26T01:30:00Z"},
		{"2026-10-24T12:00:00Z", "2026-10-25 02:30:00+01:00", "2026-10-25T01:30:00Z"},
		{"2026-10-24T12:00:00Z", "2026-12-25 02:30:00 CST", "unknown or ambiguous time zone"},
		{"2026-10-24T12:00:00Z", "2026-10-24T12:00:00Z", "is in the past"},
		{"2026-10-24T12:00:00Z", "soon", "is not a time"},
	} {
		now, _ := time.Parse(time.RFC3339, tc.now)
		at, err := ParseSchedule(tc.text, now.In(paris))
		got := at.Format(time.RFC3339)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("ParseSchedule(%q) at %s = %q, want %q", tc.text, tc.now, got, tc.want)
		}
	}
}

func TestPrintedTimesCanBeParsed(t *testing.T) {
	twice := time.Date(2026, 10, 25, 0, 30, 0, 0, time.UTC) // In Berlin, 02:30 occurs again an hour later.
	for _, name := range []string{"Europe/Berlin", "Europe/Istanbul", "Asia/Kathmandu", "America/New_York", "UTC"} {
		zone, err := time.LoadLocation(name)
		require.NoError(t, err)
		for _, at := range []time.Time{twice, twice.Add(time.Hour)} {
			if got, err := parseTimestamp("--at", view.Time(at, zone), zone); err != nil || !got.Equal(at) {
				t.Errorf("%s is read as %s, %v", view.Time(at, zone), got, err)
			}
		}
		got, err := parseTimestamp("--at", "2026-10-25 09:30:00 JST", zone)
		require.NoError(t, err, name)
		require.True(t, got.Equal(twice), "%s: %+v", name, got)
	}
}
