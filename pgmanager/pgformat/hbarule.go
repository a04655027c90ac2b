package pgformat

import (
	"slices"
	"strings"

	"matriarch/fsm"
)

// HBATypes are the connection types of pg_hba.conf.
var HBATypes = []string{"local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"}

// The columns of pg_hba.conf before the method.
const (
	typeColumn = iota
	databaseColumn
	userColumn
	addressColumn
)

// everyDatabase matches every connection. The keyword all does not match physical replication.
const everyDatabase = "all,replication"

// RejectInstead returns reject rules to replace a pg_hba.conf line that PostgreSQL cannot load. The rules are always
// valid. They reject at least every client that the line could have matched, so that no later line admits such a
// client. selector holds the rule's columns before the method, and is empty if all clients are rejected.
func RejectInstead(text string) (rules []string, selector string) {
	line := fsm.ParseAuthLine(text)
	address, ok := rejectedAddress(line)
	if !ok {
		return []string{"local " + everyDatabase + " all reject", "host " + everyDatabase + " all all reject"}, ""
	}
	databases, users := line[databaseColumn].String(), line[userColumn].String()
	if slices.ContainsFunc(line[databaseColumn], isIndirect) {
		databases = everyDatabase
	}
	if slices.ContainsFunc(line[userColumn], isIndirect) {
		users = "all"
	}
	selector = strings.TrimSpace(strings.Join([]string{line.Word(typeColumn), databases, users, address}, " "))
	return []string{selector + " reject"}, selector
}

// rejectedAddress returns the address column for the reject rule that replaces an invalid pg_hba.conf line. The result
// covers at least the addresses of the invalid line, and is empty for a line of type local. ok is false if the line may
// be missing a column. The remaining columns may then be shifted, so the caller cannot rely on the line's type,
// database or user either.
func rejectedAddress(line fsm.AuthLine) (address string, ok bool) {
	method := line.MethodColumn()
	if len(line) <= method || len(line[typeColumn]) > 1 || !slices.Contains(HBATypes, line.Word(typeColumn)) ||
		strings.ContainsAny(line[:addressColumn].String(), "=\n\r\x00") {
		return "", false
	}
	knownMethod := slices.Contains(fsm.AuthMethods, line.Word(method))
	if line.Word(typeColumn) == "local" {
		return "", knownMethod
	}
	if network, ok := line.Network(); ok {
		if mayListAddresses(line[method:]) {
			return "all", true
		}
		return network.String(), true
	}
	return "all", knownMethod && !strings.Contains(line[addressColumn].String(), "/")
}

// mayListAddresses reports whether the columns after a pg_hba.conf line's address may be further addresses, which the
// user listed by accident. It is false if the columns look like a method, perhaps misspelled, followed by options.
func mayListAddresses(columns fsm.AuthLine) bool {
	return strings.ContainsAny(columns[0].String(), "./:,@") ||
		slices.Contains([]string{"all", "samehost", "samenet", "localhost"}, columns.Word(0)) ||
		slices.ContainsFunc(columns[1:], func(f fsm.AuthField) bool { return !strings.Contains(f.String(), "=") })
}

// isIndirect reports whether a pg_hba.conf token is an @file reference or a regular expression.
func isIndirect(t fsm.AuthToken) bool { return t.File() != "" || strings.HasPrefix(t.Text, "/") }

// namesRole reports whether the user column of a line lists the role by name.
func namesRole(line fsm.AuthLine, role string) bool {
	return len(line) > addressColumn &&
		slices.ContainsFunc(line[userColumn], func(t fsm.AuthToken) bool { return t.Text == role })
}

// mayReject reports whether a line is a reject rule that may match a role without naming it: through "all", a +group,
// an @file or a regular expression.
func mayReject(line fsm.AuthLine) bool {
	if line.Word(line.MethodColumn()) != "reject" {
		return false
	}
	return slices.ContainsFunc(line[userColumn], func(t fsm.AuthToken) bool {
		return t.IsKeyword("all") || strings.HasPrefix(t.Text, "+") || isIndirect(t)
	})
}

// rulesForRole extracts the pg_hba.conf lines that list a role by name, and rewrites each to match only that role. The
// caller places the result above the original lines. To preserve their meaning, the result also contains each earlier
// reject line that may match the role. The extraction stops at an include directive, because the included file may
// contain such a reject line too.
func rulesForRole(lines []string, role string) []string {
	var rules []string
	named := 0
	for _, text := range lines {
		line := fsm.ParseAuthLine(text)
		if line.IsInclude() {
			break
		}
		switch {
		case namesRole(line, role):
			named = len(rules) + 1
		case !mayReject(line):
			continue
		}
		line[userColumn] = fsm.AuthField{{Raw: QuoteIdent(role)}}
		rules = append(rules, line.String())
	}
	return rules[:named]
}

// RebaseAuthLine makes the relative paths in a line of pg_hba.conf or pg_ident.conf absolute, so that the line means
// the same in a file outside dir. The result has no comment.
func RebaseAuthLine(text, dir string) string {
	line := fsm.ParseAuthLine(text)
	isRelative := func(path string) bool { return path != "" && path[0] != '/' }
	for _, field := range line {
		for i, t := range field {
			if path := dir + "/" + t.File(); isRelative(t.File()) {
				if strings.ContainsAny(path, " \t\r,#\"") {
					path = QuoteIdent(path)
				}
				field[i].Raw = "@" + path
			}
		}
	}
	if line.IsInclude() && line[1][0].File() == "" && isRelative(line.Word(1)) {
		line[1][0].Raw = QuoteIdent(dir + "/" + line.Word(1))
	}
	return line.String()
}
