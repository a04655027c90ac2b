package session

import (
	"bytes"
	"regexp"
	"strconv"
	"strings"
)

// These limits bound the memory and the time that a session's SQL can cost.
const (
	maxNames      = 1000
	maxNameLength = 200
	maxCallLength = 2 << 10 // of the text after SET or set_config that is examined
)

// parameterNames collects the names of the parameters that pg_settings does not list, such as app.tenant. It finds them
// in SQL without parsing it, also within strings and comments. A name too many is harmless.
type parameterNames struct {
	known        map[string]bool
	isIncomplete bool // Some SQL may have set a parameter whose name is unknown.
}

const (
	blank      = `(?:\s|\\[nrt]|--[^\n]*\n|/\*.*?\*/)`
	identifier = `(?:"[^"]+"|[\w[:^ascii:]][\w$[:^ascii:]]*)`
	cast       = `(?:::\w+)?` + blank + `*`
	setKeyword = `(?is)^set` + blank + `*(?:(?:session|local)` + blank + `+)?`
	// argument matches an expression with up to one level of parentheses.
	argument = `(?:'[^']*'|\((?:'[^']*'|[^'()])*\)|[^'(),])*`
)

var (
	setStatement = regexp.MustCompile(setKeyword + `(` + identifier + `(?:` + blank + `*\.` + blank + `*` + identifier +
		`)*)`)
	// computedSet matches a SET whose name is cut off by the end of a string, or contains a placeholder of format.
	computedSet  = regexp.MustCompile(setKeyword + `[\w."]*['%$]`)
	functionCall = regexp.MustCompile(`(?is)^set(_config|ting)"?` + blank + `*\(` + blank + `*` +
		`(?:(?:e?'+([^'\\|%]+)'+|\$(\d+))` + cast + `[,)]|(` + argument + `,` + argument + `,\s*true\s*\)))?`)
	notInName = regexp.MustCompile(`(?s)"|` + blank)
	validName = regexp.MustCompile(`^[\w$.]+$`)
)

// superuserOnlyNames lists the built-in parameters that a session can have, but that pg_settings hides from most roles.
var superuserOnlyNames = map[string]bool{"dynamic_library_path": true, "extension_control_path": true}

func (n *parameterNames) add(name string) {
	switch name = strings.ToLower(name); {
	case n.known[name] || !strings.Contains(name, ".") && !superuserOnlyNames[name]:
	case len(n.known) >= maxNames || len(name) > maxNameLength || !validName.MatchString(name):
		n.isIncomplete = true
	case n.known == nil:
		n.known = map[string]bool{name: true}
	default:
		n.known[name] = true
	}
}

// scan adds the names in sql. It returns the numbers of the bind parameters that set_config uses as names.
func (n *parameterNames) scan(sql []byte) (boundNames []int) {
	hasComputedSet := false
	for i := 0; i+3 < len(sql) && !n.isIncomplete; i++ {
		const lowerCase = 0x20
		if sql[i]|lowerCase != 's' || sql[i+1]|lowerCase != 'e' || sql[i+2]|lowerCase != 't' {
			continue
		}
		switch text, next := sql[i:min(i+maxCallLength, len(sql))], sql[i+3]; {
		case next == '_' || next|lowerCase == 't':
			if number := n.scanCall(text); number > 0 {
				boundNames = append(boundNames, number)
			}
		case next > ' ' && !strings.ContainsRune(`"-/\'`, rune(next)) || isPlainAssignment(text[3:]):
		case startsStatement(sql[:i]):
			hasComputedSet = hasComputedSet || computedSet.Match(text)
			if match := setStatement.FindSubmatch(text); match != nil {
				n.add(string(notInName.ReplaceAll(match[1], nil)))
				n.isIncomplete = n.isIncomplete || bytes.HasPrefix(text[len(match[0]):], []byte(`&"`)) // U&"..."
			}
		}
	}
	if len(boundNames) > maxNames || hasComputedSet && bytes.Contains(bytes.ToLower(sql), []byte("execute")) {
		n.isIncomplete = true
	}
	return boundNames
}

// isPlainAssignment recognizes the usual "SET column =" quickly.
func isPlainAssignment(text []byte) bool {
	end := bytes.IndexAny(text, `=.'%$&-/"`)
	return end >= 0 && text[end] == '=' && !superuserOnlyNames[string(bytes.ToLower(bytes.TrimSpace(text[:end])))]
}

var updateTarget = regexp.MustCompile(`(?i)(\bupdate +[\w."%]+ +|off)$`)

// startsStatement reports whether a SET after this text may be a statement, and not a part of UPDATE or OFFSET.
func startsStatement(before []byte) bool { return !updateTarget.Match(before[max(0, len(before)-80):]) }

// scanCall examines a call of set_config or current_setting. It returns the number of the bind parameter that is the
// name for set_config, or 0.
func (n *parameterNames) scanCall(text []byte) (number int) {
	match := functionCall.FindSubmatch(text)
	if match == nil {
		return 0
	}
	switch isSetter, literal, bound, isLocal := match[1][0] == '_', match[2], match[3], match[4] != nil; {
	case literal != nil:
		n.add(string(literal))
	case isSetter && bound != nil:
		number, _ = strconv.Atoi(string(bound))
	case isSetter && !isLocal:
		n.isIncomplete = true
	}
	return number
}

// scanUnbound adds the names in SQL whose parameters the proxy does not see.
func (n *parameterNames) scanUnbound(sql []byte) {
	if len(n.scan(sql)) > 0 {
		n.isIncomplete = true
	}
}
