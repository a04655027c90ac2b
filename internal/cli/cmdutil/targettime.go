package cmdutil

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"matriarch/internal/cli/render"
)

// timestampPattern matches a date, a time of day with optional seconds, and an optional time zone.
var timestampPattern = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)[ T](\d\d?:\d\d)(:\d\d(?:\.\d+)?)? *(\S*)$`)

// zoneOffsets maps time zone abbreviations to their UTC offsets. Abbreviations that several zones share are left out:
// AST, CDT, CST, IST, PST and SST.
var zoneOffsets = map[string]string{
	"Z": "+00", "UTC": "+00", "GMT": "+00", "WET": "+00", "WEST": "+01", "BST": "+01", "CET": "+01", "CEST": "+02",
	"MET": "+01", "MEST": "+02", "EET": "+02", "EEST": "+03", "MSK": "+03", "IDT": "+03",
	"WAT": "+01", "CAT": "+02", "SAST": "+02", "EAT": "+03",
	"PKT": "+05", "WIB": "+07", "WITA": "+08", "WIT": "+09", "HKT": "+08", "JST": "+09", "KST": "+09",
	"AWST": "+08", "ACST": "+09:30", "ACDT": "+10:30", "AEST": "+10", "AEDT": "+11", "NZST": "+12", "NZDT": "+13",
	"NST": "-03:30", "NDT": "-02:30", "ADT": "-03", "EST": "-05", "EDT": "-04", "MST": "-07", "MDT": "-06",
	"PDT": "-07", "AKST": "-09", "AKDT": "-08", "HST": "-10",
}

// ParsePastTime parses a recovery target time, the value of --to, in the formats of PostgreSQL's log and of ISO 8601.
// The time zone may be a UTC offset, an abbreviation or a name such as Europe/Paris. A time without a zone is
// interpreted in the location of the argument now.
//
// It returns an error for a time in the future, for an unknown or ambiguous abbreviation, and for a local time that a
// clock change repeats or skips.
func ParsePastTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return now, Usagef("--to is missing: give a time, the name of a restore point, or latest")
	}
	var wall time.Time
	m := timestampPattern.FindStringSubmatch(strings.TrimSpace(text))
	if m != nil {
		wall, _ = time.Parse(time.DateTime, m[1]+" "+m[2]+cmp.Or(m[3], ":00")) // The result is zero after an error.
	}
	if wall.IsZero() {
		return now, Usagef("--to %q is not a time: write 2026-12-21 02:10:30, "+
			"optionally followed by a time zone such as +01:00, CET or Europe/Paris", text)
	}
	zone, ok := findZone(m[4], wall, now.Location())
	if !ok {
		return now, Usagef("--to %q has the unknown or ambiguous time zone %q: "+
			"use a UTC offset such as -06:00, or a zone name such as America/Chicago", text, m[4])
	}
	switch valid, all := instantsOf(wall, zone); {
	case len(valid) == 0:
		return now, Usagef("--to %q does not exist, because the clocks were set forward at that time: write %s",
			text, joinAlternatives(all))
	case len(valid) > 1:
		return now, Usagef("--to %q is ambiguous, because the clocks were set back at that time: write %s",
			text, joinAlternatives(valid))
	case valid[0].After(now):
		return now, fmt.Errorf("restore target %s is in the future: the current time is %s",
			render.Time(valid[0]), render.Time(now))
	default:
		return valid[0], nil
	}
}

// findZone resolves the time zone of a timestamp. The argument name is a UTC offset, an abbreviation, a name such as
// Europe/Paris, or empty for the local zone. It also accepts the abbreviation that the local zone uses around the
// timestamp's clock time, wall. Users can therefore paste any time that a command has printed.
func findZone(name string, wall time.Time, local *time.Location) (zone *time.Location, ok bool) {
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
	_, instants := instantsOf(wall, local)
	for _, t := range instants {
		if abbreviation, _ := t.Zone(); strings.EqualFold(abbreviation, name) {
			return t.Location(), true
		}
	}
	return nil, false
}

// instantsOf converts a date and clock time to instants in the given zone, ignoring the location of the argument wall.
// The second result has one candidate instant for each UTC offset that the zone uses within a day of that time. The
// first result has the candidates at which the zone's clocks really show that time. There is usually one, but a
// daylight saving change can repeat the time (two) or skip it (none).
func instantsOf(wall time.Time, zone *time.Location) (valid, all []time.Time) {
	for _, days := range []int{-1, 1} {
		name, offset := wall.AddDate(0, 0, days).In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(time.FixedZone(name, offset))
		if slices.ContainsFunc(all, t.Equal) {
			continue
		}
		all = append(all, t)
		if _, actual := t.In(zone).Zone(); actual == offset {
			valid = append(valid, t)
		}
	}
	return valid, all
}

// joinAlternatives formats times with their UTC offsets, as values of --to.
func joinAlternatives(times []time.Time) string {
	var texts []string
	for _, t := range times {
		texts = append(texts, t.Format("'2006-01-02 15:04:05.999999-07:00'"))
	}
	return strings.Join(texts, " or ")
}
