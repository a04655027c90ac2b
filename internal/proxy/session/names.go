package session

import (
	"bytes"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// These limits bound the memory and the time that a session's SQL can cost.
const (
	maxNames      = 1000
	maxNameLength = 200
	maxCallLength = 2 << 10 // of the text after SET or set_config that is examined
	// baseScanBudget is how many calls, and long or dynamic SET statements, are examined in a short text.
	baseScanBudget = 200
)

// parameterNames collects the names of the parameters that pg_settings does not list, such as app.tenant. It finds them
// in SQL without parsing it, also within strings and comments. A name that was never set has no effect on a move.
type parameterNames struct {
	known          map[string]bool
	isIncomplete   bool // Some SQL may have set a parameter whose name is unknown.
	setsSearchPath bool // Some SQL may have changed which objects a name refers to.
}

const (
	blank      = `(?:\s|\\[nrt]|--[^\n]*\n|/\*.*?\*/)`
	identifier = `(?:"[^"]+"|[\w[:^ascii:]][\w$[:^ascii:]]*)`
	cast       = `(?:::\w+)?` + blank + `*`
	// argument matches an expression with up to one level of parentheses.
	argument = `(?:'[^']*'|\((?:'[^']*'|[^'()])*\)|[^'(),])*`
)

var (
	setStatement = regexp.MustCompile(`(?is)^set` + blank + `*(?:(?:session|local)` + blank + `+)?(` + identifier +
		`(?:` + blank + `*\.` + blank + `*` + identifier + `)*)`)
	// computedSet matches a SET whose name is cut off by the end of a string, or contains a placeholder.
	computedSet = regexp.MustCompile(`(?is)^set(?:'+\s*[,|]|` + blank + `+(?:session` + blank +
		`+)?[\w."]*(?:['%${]|"\s*\+))`)
	// setClausePrefix matches the text before a SET that follows a word, or is appended to an UPDATE or ALTER.
	// Examples are 'UPDATE t SET, 'UPDATE ' || t || ' SET, and concat('UPDATE ', t, ' SET. In a later statement, only a
	// leading space marks the SET as a clause.
	setClausePrefix = regexp.MustCompile(`(?is)(?:[\w")]\s+(?:re)?|` +
		`\b(?:update|alter)\b.*\|\|\s*e?'+(?:\s|\\n)+|` +
		`\b(?:update|alter)\b(?:[^;]*(?:\|\||'\s)|(?:[^;()]|\([^()]*\))*,)\s*e?'["']*(?:\s|\\n)*)$`)
	// statementStartPrefix matches the exceptions to setClausePrefix, such as a comment, THEN or a semicolon.
	statementStartPrefix = regexp.MustCompile(`(?i)(?:--.*\n|\b(?:begin|then|else|loop)\s|;(?:[\s'|]|\\[nrt])*|` +
		`(?:\(|execute)\s*[ef]?["']+(?:\s|\\[nrt])*)\s*(?:re)?$`)
	// concatenationPrefix matches the beginning of a call that may build SQL, such as concat_ws.
	concatenationPrefix = regexp.MustCompile(`(?i)\b(?:concat|concat_ws|format|array)\s*[(\[]`)
	dynamicSQL          = regexp.MustCompile(`(?i)\bexecute\b|\bspi_exec`)
	functionCall        = regexp.MustCompile(`(?is)^set(_config|ting)"?` + blank + `*\(` + blank + `*(?:` +
		`e?'+([^'\\|%]+)'+` + cast + `[,)]|` + // a constant name
		`%L,[^']*',\s*'([\w.]+)',|` + // a constant that is the first argument of format
		`(` + argument + `,` + argument + `,\s*true\s*\))|` + // any name, but only for the transaction
		`\$(\d+)` + cast + `,)?`) // a bind parameter
	notInName = regexp.MustCompile(`(?s)"|` + blank)
	validName = regexp.MustCompile(`^[a-z_[:^ascii:]][\w$.[:^ascii:]]*$`)
)

var (
	// superuserOnlyNames lists the built-in parameters that pg_settings hides from most roles.
	superuserOnlyNames = map[string]bool{"dynamic_library_path": true, "extension_control_path": true}
	// searchPathNames lists the words after SET that change the search path. The path can depend on the role.
	searchPathNames = map[string]bool{"search_path": true, "schema": true, "role": true, "authorization": true}
)

// add records a name. A name beyond ASCII counts as unknown, because the client's encoding may change.
func (n *parameterNames) add(name string) {
	switch name = strings.ToLower(name); {
	case searchPathNames[name]:
		n.setsSearchPath = true
	case n.known[name] || !strings.Contains(name, ".") && !superuserOnlyNames[name] || !validName.MatchString(name):
		// The name is recorded already, is listed in pg_settings, or cannot be a parameter.
	case len(n.known) >= maxNames || len(name) > maxNameLength || utf8.RuneCountInString(name) != len(name):
		n.isIncomplete = true
	case n.known == nil:
		n.known = map[string]bool{name: true}
	default:
		n.known[name] = true
	}
}

const lowerCaseBit = 0x20

// scan adds the names in sql. It returns the numbers of the bind parameters that set_config uses as names.
func (n *parameterNames) scan(sql []byte) (positions []int) {
	budget := baseScanBudget + len(sql)/maxCallLength
	var hasSearched, isDynamic bool // Most texts never need the search for dynamic SQL.
	for i := 0; i+3 < len(sql) && !n.isIncomplete && budget >= 0; i++ {
		if sql[i]|lowerCaseBit != 's' || sql[i+1]|lowerCaseBit != 'e' || sql[i+2]|lowerCaseBit != 't' {
			continue
		}
		before, text := sql[max(0, i-maxNameLength):i], sql[i:min(i+maxCallLength, len(sql))]
		switch {
		case hasSuffixFold(text[:min(len(text), len("set_config"))], "set_config") || hasSuffixFold(before, "current_"):
			budget--
			if position := n.scanCall(before, text); position > 0 {
				positions = append(positions, position)
			}
		case isSetKeyword(before, text) && !isPlainAssignment(text):
			if head, containsWholeName := cutAfterName(text); containsWholeName {
				text = head
			} else {
				budget--
			}
			if match := computedSet.Find(text); match != nil {
				if !hasSearched {
					hasSearched, isDynamic = true, dynamicSQL.Match(sql)
				}
				if isDynamic {
					budget--
					n.isIncomplete = mayBeginStatement(before, match)
				}
			}
			if match := setStatement.FindSubmatch(text); match != nil {
				n.add(string(notInName.ReplaceAll(match[1], nil)))
				n.isIncomplete = n.isIncomplete || bytes.HasPrefix(text[len(match[0]):], []byte(`&"`)) // U&"..."
			}
		}
	}
	if budget < 0 {
		n.isIncomplete = true
	}
	return positions
}

// cutAfterName returns the beginning of a SET statement, if that beginning certainly contains the parameter's name.
func cutAfterName(text []byte) (head []byte, containsWholeName bool) {
	head = text[:min(len(text), maxNameLength)]
	end := bytes.IndexAny(head, "=;,()")
	if end >= 0 {
		head = head[:end+1]
	}
	const maxWords = 16 // A name has few parts, even if spaces surround its dots.
	hasComment := bytes.Contains(head, []byte("/*")) || bytes.Contains(head, []byte("--"))
	return head, !hasComment && (end >= 0 || len(bytes.Fields(head)) > maxWords)
}

// mayBeginStatement reports whether a match of computedSet may be a SET statement, rather than a clause or plain data.
func mayBeginStatement(before, match []byte) bool {
	if bytes.HasSuffix(match, []byte(",")) && !concatenationPrefix.Match(before) {
		return false
	}
	return bytes.Contains(match, []byte(".")) || !setClausePrefix.Match(before) || statementStartPrefix.Match(before)
}

func hasSuffixFold(text []byte, suffix string) bool {
	return len(text) >= len(suffix) && bytes.EqualFold(text[len(text)-len(suffix):], []byte(suffix))
}

// isSetKeyword reports whether the letters "set" that begin text are the word SET or the end of RESET.
func isSetKeyword(before, text []byte) bool {
	if next := text[3]; next > ' ' && !strings.ContainsRune(`"'-/\`, rune(next)) {
		return false
	}
	if hasSuffixFold(before, "re") {
		before = before[:len(before)-2]
	}
	last := len(before) - 1
	followsEscape := last > 0 && before[last-1] == '\\'
	return last < 0 || followsEscape || before[last] != '_' && !unicode.IsLetter(rune(before[last]))
}

// isPlainAssignment recognizes the usual "SET column =" without a regular expression.
func isPlainAssignment(text []byte) bool {
	text = text[:min(len(text), maxNameLength)]
	end := bytes.IndexAny(text, `=.'%${+&-/;`)
	if end < 0 || text[end] != '=' {
		return false
	}
	name := bytes.TrimRight(text[:end], " \t\r\n\"")
	return !hasSuffixFold(name, "_path") && !hasSuffixFold(name, " role")
}

// scanCall examines a call of set_config or current_setting. It returns the number of the bind parameter that is the
// name for set_config, or 0.
func (n *parameterNames) scanCall(before, text []byte) (position int) {
	match := functionCall.FindSubmatch(text)
	if match == nil {
		return 0
	}
	isSetter, constant, formatted, isLocal, bound := match[1][0] == '_', match[2], match[3], match[4] != nil, match[5]
	switch {
	case !isSetter && !bytes.Contains(constant, []byte(".")): // Reading such a name reveals no custom parameter.
	case isSetter && constant != nil && !isLiteralName(constant):
		n.isIncomplete = true
	case constant != nil:
		n.add(string(constant))
	case formatted != nil && hasSuffixFold(before, "format('SELECT "):
		n.add(string(formatted))
	case isLocal:
		n.setsSearchPath = true
	case bound != nil:
		position, _ = strconv.Atoi(string(bound))
	default:
		n.isIncomplete = true
	}
	return position
}

// isLiteralName reports whether a string constant is a name, and not a template of a procedural language.
func isLiteralName(constant []byte) bool {
	return validName.Match(bytes.ToLower(constant)) && !bytes.Contains(constant, []byte("$"))
}

// scanUnbound adds the names in SQL whose parameters the proxy does not see.
func (n *parameterNames) scanUnbound(sql []byte) {
	if len(n.scan(sql)) > 0 {
		n.isIncomplete = true
	}
}
