package fsm

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"matriarch/internal/util/message"
)

var (
	// firstListItem captures a quoted name or an unquoted name, and then the comma if another name follows.
	firstListItem     = regexp.MustCompile(`^\s*(?:"((?:[^"]|"")*)"\s*|([^",]*))(,|$)`)
	plainDatabaseName = regexp.MustCompile(`^[a-z_][a-z0-9_]*$`)
)

func databasesValue(field *[]string) settingValue {
	v := newValue(field, parseDatabases)
	v.Get = func() string { return FormatDatabases(*field...) }
	return v
}

// FormatDatabases returns the value of the setting databases that lists the given names.
func FormatDatabases(names ...string) string {
	var items []string
	for _, name := range names {
		if name == "" || name != strings.TrimSpace(name) || strings.ContainsAny(name, `,"`) {
			name = `"` + strings.ReplaceAll(name, `"`, `""`) + `"`
		}
		items = append(items, name)
	}
	return strings.Join(items, ",")
}

// parseDatabases reads a list of names that are separated by commas. Double quotes work as in PostgreSQL's list
// parameters, but an unquoted name keeps its case and its inner spaces.
func parseDatabases(list string) (names []string, err error) {
	for hasMore := list != ""; hasMore; {
		match := firstListItem.FindStringSubmatch(list)
		if match == nil {
			return nil, fmt.Errorf("misplaced double quote in %q: enclose the whole name in double quotes, and "+
				"double those within it", list)
		}
		name := strings.ReplaceAll(match[1], `""`, `"`) + strings.TrimSpace(match[2])
		switch {
		case name == "" || len(name) > maxDatabaseName:
			return nil, fmt.Errorf("database name %q must have 1 to %d bytes", name, maxDatabaseName)
		case !utf8.ValidString(name) || strings.ContainsFunc(name, nameRule.forbids):
			return nil, fmt.Errorf("database name %q must be UTF-8 text without control characters", name)
		case name == "template0" || name == "template1":
			return nil, message.Errorf("database %s is reserved by PostgreSQL:\nHINT: choose another name", name)
		case slices.Contains(names, name):
			return nil, fmt.Errorf("database %s is listed twice", name)
		}
		names = append(names, name)
		list, hasMore = list[len(match[0]):], match[3] != ""
	}
	return names, nil
}

// checkProtocolAllowsDatabases replays the refusals of protocol 2, whose setting databases had only plain names.
func (s *State) checkProtocolAllowsDatabases(list string) Result {
	const since = 3
	if s.Cluster.ActiveProtocol >= since || list == "" {
		return done
	}
	isUnusual := func(item string) bool { return !plainDatabaseName.MatchString(strings.TrimSpace(item)) }
	if slices.ContainsFunc(strings.Split(list, ","), isUnusual) {
		err := ProtocolError{"a database name that is not a lower-case identifier", since, s.Cluster.ActiveProtocol}
		return err.Refusal()
	}
	return done
}
