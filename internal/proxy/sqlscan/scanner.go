package sqlscan

import (
	"bytes"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// These limits bound the memory that SQL can cost.
const (
	maxNames            = 1000
	maxNameLength       = 200       // of a parameter, in bytes
	maxIdentifierLength = 63        // PostgreSQL truncates longer identifiers too.
	maxStringLength     = 256 << 10 // The rest of a longer string constant is not searched.
	maxDepth            = 8         // of SQL within strings, and of calls whose arguments are examined
	maxUpdateHeadLength = 500       // from the keyword UPDATE or ALTER to the end of its string
	maxNamePositions    = 100       // of bind parameters that one statement passes as names to set_config
)

// Parameters collects the names of the parameters that pg_settings may not list. The zero value is empty.
type Parameters struct {
	Names map[string]bool
	// Guesses has the string constants that look like such a name, because a function may set or read them.
	Guesses map[string]bool
	// IsIncomplete means that a name is missing. It was computed for SET or set_config, or Add could not record it.
	IsIncomplete bool
	// MayHideWarnings means that client_min_messages was set, other than to a level that certainly shows warnings, or
	// that a parameter was set whose name is unknown.
	MayHideWarnings bool
	// BindsLocalName means that a bind parameter names a parameter that is set for one transaction. That may be
	// client_min_messages, whose local value still applies to the commit.
	BindsLocalName bool
}

const messageLevel = "client_min_messages"

var (
	// superuserOnlyNames lists the built-in parameters that pg_settings hides from most roles.
	superuserOnlyNames = map[string]bool{"dynamic_library_path": true, "extension_control_path": true}
	showsWarnings      = regexp.MustCompile(`(?i)^(warning|notice|info|log|debug.?|default)$`)
	validName          = regexp.MustCompile(`^[a-z_[:^ascii:]][\w$.[:^ascii:]]*$`)
	plausibleName      = regexp.MustCompile(`^[A-Za-z_][\w$]*(\.[A-Za-z_][\w$]*)+$`)
	// setWithoutName matches a piece of dynamic SQL that ends, or has a placeholder, before the name of its SET ends.
	// The second group is the beginning of a custom parameter's name.
	setWithoutName = regexp.MustCompile(`(?i)^set\s+(session\s+)?"?([\w"]*\.[\w".]*)?(%[\dsI]|[{$]|$)`)
	// bareSet matches the keyword as a piece of its own, from which dynamic SQL can assemble a statement in many ways.
	bareSet = regexp.MustCompile(`(?i)^set(\s+session)?$`)
	// setOfUpdate matches what only the SET of an UPDATE can contain.
	setOfUpdate = regexp.MustCompile(`(?i)^[^=]*=(\s*\$\d|[^']*\swhere\s)`)
	// formatsWholeName matches a template for format whose first argument is a parameter's whole name.
	formatsWholeName = regexp.MustCompile(`(?i)^[^%]*set(_config\s*\()?\s*%[sIL]\s*(,|=|to\s)[^;]*;?\s*$`)
)

// Add records a name. It cannot record a name beyond ASCII, because the client's encoding may change.
func (p *Parameters) Add(name string) {
	isASCII := !strings.ContainsFunc(name, func(r rune) bool { return r >= utf8.RuneSelf })
	name = strings.ToLower(name)
	switch {
	case name == messageLevel:
		p.MayHideWarnings = true
	case p.Names[name] || !strings.Contains(name, ".") && !superuserOnlyNames[name] || !validName.MatchString(name):
		// The name is recorded already, is listed in pg_settings, or cannot be a parameter.
	case !isASCII || len(name) > maxNameLength || len(p.Names) >= maxNames:
		p.IsIncomplete = true
	case p.Names == nil:
		p.Names = map[string]bool{name: true}
	default:
		p.Names[name] = true
	}
}

// Guess records text if it looks like the name of a custom parameter, and there is room.
func (p *Parameters) Guess(text []byte) {
	if len(p.Guesses) >= maxNames || len(text) > maxNameLength || !plausibleName.Match(text) {
		return
	}
	if p.Guesses == nil {
		p.Guesses = map[string]bool{}
	}
	p.Guesses[strings.ToLower(string(text))] = true
}

// Scan adds the names in SQL or PL/pgSQL, which ends at a zero byte or with the input. If readMore is not nil, it
// supplies the parts after sql. Scan returns the numbers of the bind parameters that are names for set_config. The
// caller must pass their values to Add, or else set IsIncomplete.
func (p *Parameters) Scan(sql []byte, readMore func() []byte) (namePositions []int) {
	s := scanner{input: sql, readMore: readMore, found: p}
	s.scanAll()
	p.IsIncomplete = p.IsIncomplete || s.hasComputedName
	p.MayHideWarnings = p.MayHideWarnings || s.hasComputedName
	return s.namePositions
}

// scanner adds the names in one text to a Parameters. Each scan method consumes the tokens that it examines.
type scanner struct {
	lexer
	found           *Parameters
	depth           int
	namePositions   []int // the numbers of the bind parameters that are names for set_config
	hasComputedName bool  // The text passes a computed name to SET or set_config, other than locally.

	hasExecute     bool
	hasPieceOfSet  bool // A string begins a SET without a whole name, so an EXECUTE may run it with any name.
	hasBareSet     bool // A string has only the keyword, which may belong to an UPDATE or an ALTER anywhere.
	hasBegunUpdate bool // A string has begun an UPDATE or an ALTER, and has left their SET to another string.
	statement      statementPrefix
}

// statementPrefix describes the tokens since the last semicolon, THEN or EXECUTE.
type statementPrefix struct {
	isMessage    bool // The statement is a RAISE.
	isFormatting bool // It has called format or concat.
	isAppending  bool // It has had a string or a concatenation.
}

func (s *scanner) scanAll() {
	s.text = make([]byte, 0, maxIdentifierLength)
	for s.readToken(); s.kind != endOfInput; {
		s.scanToken()
	}
	s.hasComputedName = s.hasComputedName || s.hasExecute && (s.hasPieceOfSet || s.hasBareSet && !s.hasBegunUpdate)
}

// scanToken consumes at least one token.
func (s *scanner) scanToken() {
	switch {
	case s.acceptToken("set"):
		s.scanSet()
	case s.acceptToken("execute", "spi_exec", "spi_exec_query"): // The last two belong to PL/Tcl and PL/Perl.
		s.hasExecute = true
		s.statement = statementPrefix{}
	case s.acceptToken(";", "then"):
		s.statement = statementPrefix{}
	case s.acceptToken("raise"):
		s.statement.isMessage = true
	case s.acceptToken("format", "concat", "concat_ws"):
		s.statement.isFormatting = s.statement.isFormatting || s.isAt("(")
	case s.acceptToken("|", "+"):
		s.statement.isAppending = true
	case s.acceptToken("do", "as"):
		s.scanBody()
	case s.acceptCall("set_config"):
		s.scanSetConfig()
	case s.acceptCall("current_setting"):
		if name := s.scanArguments()[0]; name.kind == stringConstant && strings.Contains(name.text, ".") {
			s.found.Add(name.text)
		}
	case s.kind == stringConstant || s.kind == quotedIdentifier:
		s.scanQuotedText()
	default:
		s.readToken()
	}
}

// scanQuotedText examines a string, which may be data, a name, or a piece of dynamic SQL. A string that begins a SET
// without a whole name computes that name if it is concatenated or formatted, or if the text has an EXECUTE. The
// exceptions are the message of a RAISE, and a string that is appended to an UPDATE or an ALTER.
func (s *scanner) scanQuotedText() {
	continuesUpdate := s.hasBegunUpdate && s.statement.isAppending
	lacksName := hasSetWithoutName(s.text, continuesUpdate)
	isBareSet := bareSet.Match(s.text)
	s.hasBegunUpdate = s.hasBegunUpdate || !s.statement.isMessage && endsInUpdate(s.text)
	s.statement.isAppending = true
	callsSetConfig := false // with a computed name
	if bytes.Contains(s.text, []byte(".")) || bytes.Contains(s.text, []byte("set_config")) {
		if s.kind == stringConstant {
			s.found.Guess(s.text)
		}
		callsSetConfig = s.scanTextAsSQL() && startsWith(s.text, "select")
	}
	takesName := (lacksName || callsSetConfig) && formatsWholeName.Match(s.text)
	s.readToken()
	if s.statement.isMessage || takesName && s.acceptConstantName() {
		return
	}
	isExtended := s.statement.isFormatting || s.isAt("|", "+")
	s.hasComputedName = s.hasComputedName || callsSetConfig || lacksName && isExtended
	s.hasPieceOfSet = s.hasPieceOfSet || lacksName && !isBareSet
	s.hasBareSet = s.hasBareSet || isBareSet
}

// acceptConstantName records the next argument of a call as a name, and reports whether it is a string constant.
func (s *scanner) acceptConstantName() bool {
	if !s.acceptToken(",") || s.kind != stringConstant || s.isInexact {
		return false
	}
	s.found.Add(string(s.text))
	s.readToken()
	return s.isAt(",")
}

// hasSetWithoutName reports whether a statement in text begins a SET without a whole name. If text continues an UPDATE
// or an ALTER, its first SET counts only if a custom parameter's prefix follows.
func hasSetWithoutName(text []byte, continuesUpdate bool) bool {
	for statement := range bytes.SplitSeq(text, []byte(";")) {
		if startsWith(statement, "set") && !setOfUpdate.Match(statement) {
			groups := setWithoutName.FindSubmatch(bytes.TrimLeft(statement, whiteSpace))
			if groups != nil && (!continuesUpdate || len(groups[2]) > 0) {
				return true
			}
		}
		continuesUpdate = false
	}
	return false
}

// endsInUpdate reports whether the end of text has the keyword UPDATE or ALTER, and no SET after it.
func endsInUpdate(text []byte) (awaitsSet bool) {
	isSeparator := func(r rune) bool { return r <= ' ' || r == '(' || r == ';' }
	for field := range bytes.FieldsFuncSeq(text[max(0, len(text)-maxUpdateHeadLength):], isSeparator) {
		if bytes.EqualFold(field, []byte("update")) || bytes.EqualFold(field, []byte("alter")) {
			awaitsSet = true
		} else if bytes.EqualFold(field, []byte("set")) {
			awaitsSet = false
		}
	}
	return awaitsSet
}

const whiteSpace = " \t\r\n"

func startsWith(text []byte, keyword string) bool {
	text = bytes.TrimLeft(text, whiteSpace)
	return len(text) >= len(keyword) && bytes.EqualFold(text[:len(keyword)], []byte(keyword))
}

// scanTextAsSQL reads the current token's text as SQL, and reports whether that SQL computes a name.
func (s *scanner) scanTextAsSQL() (hasComputedName bool) {
	inner := scanner{input: s.text, found: s.found, depth: s.depth + 1}
	if inner.depth <= maxDepth {
		inner.scanAll()
	}
	return inner.hasComputedName || inner.namePositions != nil
}

// acceptToken consumes the current token if it is one of the given keywords or symbols.
func (s *scanner) acceptToken(texts ...string) bool {
	if !s.isAt(texts...) {
		return false
	}
	s.readToken()
	return true
}

// acceptCall consumes a function's name and the opening parenthesis after it.
func (s *scanner) acceptCall(function string) bool {
	if !s.isAtIdentifier() || string(s.text) != function {
		return false
	}
	s.readToken()
	return s.acceptToken("(")
}

// scanSet examines what follows the keyword SET.
func (s *scanner) scanSet() {
	name := s.readParameterName()
	if (name == "session" || name == "local") && s.isAtIdentifier() {
		name = s.readParameterName()
	}
	if !s.acceptToken("=", "to") {
		return
	}
	if name != messageLevel || s.isInexact || !showsWarnings.Match(s.text) {
		s.found.Add(name)
	}
}

func (s *scanner) readParameterName() (name string) {
	for s.isAtIdentifier() && len(name) <= maxNameLength {
		name += string(s.text[:min(len(s.text), maxIdentifierLength)])
		s.readToken()
		if !s.acceptToken(".") {
			break
		}
		name += "."
	}
	return name
}

// scanBody examines the body of a DO block or a function, which are the only strings that are certainly code.
func (s *scanner) scanBody() {
	if s.acceptToken("language") {
		s.readToken()
	}
	if s.kind == stringConstant {
		s.hasComputedName = s.scanTextAsSQL() || s.hasComputedName
		s.readToken()
	}
}

func (s *scanner) scanSetConfig() {
	isCustom := s.kind == stringConstant && bytes.Contains(s.text, []byte("."))
	arguments := s.scanArguments()
	switch name, value, isLocal := arguments[0], arguments[1], arguments[2]; {
	case name == token{stringConstant, messageLevel} && value.kind == stringConstant &&
		showsWarnings.MatchString(value.text):
	case name.kind == stringConstant && !strings.Contains(name.text, "%"): // The function format replaces a %.
		s.found.Add(name.text)
	case isLocal == token{word, "true"} || isLocal == token{stringConstant, "true"}:
		isBound := name.kind == bindParameter && s.depth == 0
		s.found.BindsLocalName = s.found.BindsLocalName || isBound
		s.found.MayHideWarnings = s.found.MayHideWarnings || !isCustom && !isBound
	case name.kind == bindParameter && len(s.namePositions) < maxNamePositions:
		position, _ := strconv.Atoi(name.text) // PostgreSQL rejects a number that is out of range.
		s.namePositions = append(s.namePositions, max(1, position))
	default:
		s.hasComputedName = true
	}
}

// scanArguments consumes the rest of a call after its opening parenthesis, and returns the first arguments. An argument
// is the zero value unless it is a single token, apart from parentheses and casts that keep its value.
func (s *scanner) scanArguments() (arguments [3]token) {
	s.depth++
	defer func() { s.depth-- }()
	var position, tokens int
	open := 1
	for open > 0 && s.depth <= maxDepth && s.kind != endOfInput && !s.isAt(";") {
		switch {
		case s.acceptToken("(", "["):
			open++
		case s.acceptToken(")", "]"):
			open--
		case open == 1 && s.acceptToken(","):
			position, tokens = position+1, 0
		case s.acceptToken("cast"):
		case s.acceptToken(":", "as"):
			s.acceptToken("text", "varchar", "bool", "boolean")
		default:
			var value token
			tokens++
			if tokens == 1 && !s.isInexact {
				value = token{s.kind, string(s.text)}
			}
			if position < len(arguments) {
				arguments[position] = value
			}
			s.scanToken()
		}
	}
	if open > 0 && position < len(arguments) { // Dynamic SQL may append the rest of this argument.
		arguments[position] = token{}
	}
	return arguments
}
