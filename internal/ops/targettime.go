package ops

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"matriarch/internal/util/usage"
	"matriarch/internal/view"
)

// timestampPattern matches a date, a time of day with optional seconds, and an optional time zone.
var timestampPattern = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)[ T](\d\d?:\d\d)(:\d\d(?:\.\d+)?)? *(\S*)$`)

// zoneOffsets maps time zone abbreviations to their UTC offsets. Abbreviations with several meanings are left out: AST,
// CDT, CST, IST, PST and SST. They are refused even if the local zone uses them, because the time may have been copied
// from a server in another zone.
var zoneOffsets = map[string]string{
	"Z": "+00", "UTC": "+00", "GMT": "+00", "WET": "+00", "WEST": "+01", "BST": "+01", "CET": "+01", "CEST": "+02",
	"MET": "+01", "MEST": "+02", "EET": "+02", "EEST": "+03", "MSK": "+03", "IDT": "+03",
	"WAT": "+01", "CAT": "+02", "SAST": "+02", "EAT": "+03",
	"PKT": "+05", "WIB": "+07", "WITA": "+08", "WIT": "+09", "HKT": "+08", "JST": "+09", "KST": "+09",
	"AWST": "+08", "ACST": "+09:30", "ACDT": "+10:30", "AEST": "+10", "AEDT": "+11", "NZST": "+12", "NZDT": "+13",
	"NST": "-03:30", "NDT": "-02:30", "ADT": "-03", "EST": "-05", "EDT": "-04", "MST": "-07", "MDT": "-06",
	"PDT": "-07", "AKST": "-09", "AKDT": "-08", "HST": "-10", "HDT": "-09", "CHST": "+10",
}

// ParsePastTime parses a recovery target time, the value of --to, in the formats of PostgreSQL's log and of ISO 8601.
// The time zone may be a UTC offset, an abbreviation or a name such as Europe/Paris. A time without a zone is
// interpreted in the location of the argument now.
//
// It returns an error for a time in the future, for an unknown or ambiguous abbreviation, and for a local time that a
// clock change repeats or skips.
func ParsePastTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return now, usage.Errorf("--to is missing:\nHINT: give a time, the name of a restore point, or latest")
	}
	t, err := parseTimestamp("--to", text, now.Location())
	switch {
	case errors.Is(err, errNotTimestamp):
		return now, usage.Errorf("--to %q is not a time:"+
			"\nHINT: write 2026-12-21 02:10:30, optionally followed by a time zone such as +01:00, CET or "+
			"Europe/Paris", text)
	case err != nil:
		return now, err
	case t.After(now):
		return now, fmt.Errorf("restore target %s is in the future: the current time is %s",
			view.Time(t, nil), view.Time(now, nil))
	}
	return t, nil
}

// ParseSchedule parses the value of --at, and returns it in UTC. The value is a future timestamp in a format that
// ParsePastTime accepts, or a time of day that stands for its next occurrence in the location of the argument now. An
// empty value gives the zero time. A local time that a clock change repeats or skips is an error.
func ParseSchedule(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if clock, err := time.Parse("15:04", text); err == nil {
		t, err := requireUniqueInstant("--at", text, nextWallTime(clock, now), now.Location())
		return t.UTC(), err
	}
	t, err := parseTimestamp("--at", text, now.Location())
	switch {
	case errors.Is(err, errNotTimestamp):
		err = usage.Errorf("--at %q is not a time:\nHINT: use 2026-03-01T03:00:00Z or 03:00", text)
	case err == nil && !t.After(now):
		err = fmt.Errorf("--at %s is in the past: the current time is %s", text, view.Time(now, nil))
	}
	return t.UTC(), err
}

// nextWallTime combines the time of day in clock with today's date, or with tomorrow's if that time has passed. The
// result is a wall time: a date and clock time whose location has no meaning.
func nextWallTime(clock, now time.Time) time.Time {
	wall := time.Date(now.Year(), now.Month(), now.Day(), clock.Hour(), clock.Minute(), 0, 0, time.UTC)
	isLaterToday := clock.Hour()*60+clock.Minute() > now.Hour()*60+now.Minute()
	// A time that has passed occurs again today if the clocks are about to be set back.
	occurrences, _ := resolveWallTime(wall, now.Location())
	if isLaterToday || slices.ContainsFunc(occurrences, now.Before) {
		return wall
	}
	return wall.AddDate(0, 0, 1)
}

var errNotTimestamp = errors.New("not a timestamp")

// parseTimestamp parses the value of the named flag as a date, a time of day and an optional time zone, which defaults
// to local. It returns errNotTimestamp if the text has another format, and otherwise only usage errors.
func parseTimestamp(flag, text string, local *time.Location) (time.Time, error) {
	m := timestampPattern.FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return time.Time{}, errNotTimestamp
	}
	wall, err := time.Parse(time.DateTime, m[1]+" "+m[2]+cmp.Or(m[3], ":00"))
	if err != nil {
		return time.Time{}, errNotTimestamp
	}
	zone, ok := findZone(m[4], local)
	if !ok {
		return time.Time{}, usage.Errorf("%s %q has the unknown or ambiguous time zone %q:"+
			"\nHINT: use a UTC offset such as -06:00, or a zone name such as America/Chicago", flag, text, m[4])
	}
	return requireUniqueInstant(flag, text, wall, zone)
}

// requireUniqueInstant returns the instant at which the zone's clocks show the wall time. If a clock change repeats or
// skips that time, it returns a usage error that quotes the flag and its text, and lists the alternatives.
func requireUniqueInstant(flag, text string, wall time.Time, zone *time.Location) (time.Time, error) {
	occurrences, candidates := resolveWallTime(wall, zone)
	switch len(occurrences) {
	case 0:
		return time.Time{}, usage.Errorf("%s %q does not exist, because the clocks are set forward at that time:"+
			"\nHINT: write %s", flag, text, joinAlternatives(candidates))
	case 1:
		return occurrences[0], nil
	}
	return time.Time{}, usage.Errorf("%s %q is ambiguous, because the clocks are set back at that time:"+
		"\nHINT: write %s", flag, text, joinAlternatives(occurrences))
}

// findZone resolves the time zone of a timestamp. The argument name is a UTC offset, an abbreviation, a name such as
// Europe/Paris, or empty for the local zone.
func findZone(name string, local *time.Location) (zone *time.Location, ok bool) {
	if name == "" {
		return local, true
	}
	if strings.Contains(name, "/") {
		zone, err := time.LoadLocation(name)
		return zone, err == nil
	}
	offset := cmp.Or(zoneOffsets[strings.ToUpper(name)], name)
	for _, layout := range []string{"-07", "-0700", "-07:00", "-07:00:00"} {
		if t, err := time.Parse(layout, offset); err == nil {
			_, seconds := t.Zone()
			return time.FixedZone("", seconds), true
		}
	}
	return nil, false
}

// resolveWallTime converts a date and clock time to instants in the given zone, ignoring the location of wall.
//
// The occurrences are the instants at which the zone's clocks show that time. There is usually one, but a daylight
// saving change can repeat the time (two) or skip it (none). The candidates interpret the time with each UTC offset
// that the zone uses within a day of it, so they exist even for a skipped time.
func resolveWallTime(wall time.Time, zone *time.Location) (occurrences, candidates []time.Time) {
	for _, days := range []int{-1, 1} {
		name, offset := wall.AddDate(0, 0, days).In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(time.FixedZone(name, offset))
		if slices.ContainsFunc(candidates, t.Equal) {
			continue
		}
		candidates = append(candidates, t)
		if _, actual := t.In(zone).Zone(); actual == offset {
			occurrences = append(occurrences, t)
		}
	}
	return occurrences, candidates
}

// joinAlternatives formats times with their UTC offsets, as values of --to or --at.
func joinAlternatives(times []time.Time) string {
	var texts []string
	for _, t := range times {
		texts = append(texts, t.Format("'2006-01-02 15:04:05.999999-07:00'"))
	}
	return strings.Join(texts, " or ")
}
