package sqlscan

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// sourceKind says where the text of a scanner comes from.
type sourceKind int

const (
	clientSQL   sourceKind = iota // Only here is $1 a bind parameter.
	routineBody                   // The body of a function or DO block is read as PL/pgSQL, which includes SQL.
	template                      // Dynamic SQL is plain SQL, with placeholders for its computed parts.
)

// scanner adds the effects of one text to an Effects. Each scan method consumes the tokens that it examines.
type scanner struct {
	lexer
	effects       *Effects
	source        sourceKind
	depth         int
	namePositions []int // the numbers of the bind parameters that are names for set_config
}

// scanCode adds the effects of a routine's body or of a template.
func scanCode(e *Effects, source sourceKind, code []byte, depth int) {
	if depth > maxDepth {
		e.AddRisk(UnreadableSQL)
		return
	}
	s := scanner{lexer: lexer{input: code, maxText: maxBodyLength}, effects: e, source: source, depth: depth}
	s.scanAll()
}

func (s *scanner) scanAll() {
	s.text = make([]byte, 0, maxIdentifierLength)
	for s.readToken(); s.kind != endOfInput; s.acceptToken(";") {
		s.scanStatement()
	}
	s.effects.HasBackslashInString = s.effects.HasBackslashInString || s.hasBackslashInString
	if s.isUnterminated {
		s.effects.AddRisk(UnreadableSQL)
	}
}

// blockKeywords lists the keywords of PL/pgSQL after which a statement can begin.
var blockKeywords = []string{"begin", "then", "else", "loop"}

// scanStatement consumes the tokens before the next semicolon or the end of the input. In a body, it stops earlier,
// after one of blockKeywords. Those words also occur within expressions, so the first word of a supposed statement may
// really be a name.
func (s *scanner) scanStatement() {
	isDDL := s.isAt("create", "alter", "drop", "comment", "grant", "revoke", "import", "refresh", "reindex", "security")
	if isDDL {
		s.recordDDL()
	}
	switch {
	case s.source != routineBody && s.isAt("set", "reset"):
		// Outside a body, the statement is certainly a SET or RESET. It runs no code, so its words are not recorded.
		s.readToken()
		s.scanSet(s.readParameterName())
		for !s.isAtStatementEnd() {
			s.readToken()
		}
	case s.acceptToken("set", "reset"):
		name := s.readParameterName()
		if name == "" || name == "end" || slices.Contains(blockKeywords, name) {
			return // SET or RESET was a function or a column, as in "THEN reset(x)" or "THEN reset END".
		}
		s.scanSet(name)
	case s.isAt("load"):
		if s.scanToken(); s.kind == stringConstant {
			s.effects.AddRisk(loadsLibrary)
		}
	case s.isAt("do"):
		s.scanRoutine()
	case s.isAt("create"):
		for s.isAt("create", "or", "replace") {
			s.scanToken()
		}
		if s.isAt("function", "procedure") { // The session may call the function, and drop it again.
			s.scanRoutine()
		}
	}
	for !s.isAtStatementEnd() {
		switch {
		case s.source == routineBody && s.acceptToken(blockKeywords...):
			return
		case s.source == clientSQL || !s.isAt("execute") || s.followsDot:
			s.scanToken()
		case s.source == routineBody && !isDDL:
			// This EXECUTE is PL/pgSQL's, unlike those of GRANT and CREATE TRIGGER. It is not recorded, because callers
			// use MayContain("execute") to learn whether the session has executed a prepared statement.
			s.readToken()
			s.scanDynamicSQL()
		default:
			s.scanSQLExecute()
		}
	}
}

// scanSQLExecute examines an EXECUTE that is not PL/pgSQL's. Unless it belongs to GRANT, REVOKE or CREATE TRIGGER,
// it may run one of the client's prepared statements, with arguments that are names for set_config.
func (s *scanner) scanSQLExecute() {
	if s.scanToken(); !s.isAt("on") && (!s.acceptToken("function", "procedure") || s.isAt("(")) {
		s.effects.AddRisk(DynamicSQL)
	}
}

// scanSet examines a SET or RESET statement. The caller has consumed that keyword, and passes the name that followed.
func (s *scanner) scanSet(name string) {
	isLocal := false
	if (name == "session" || name == "local") && s.isAtIdentifier() {
		name, isLocal = s.readParameterName(), name == "local"
	}
	if name == "session" { // The statement is SET LOCAL SESSION AUTHORIZATION.
		name = s.readParameterName()
	}
	if isLocal && !isASCII(name) {
		s.effects.SetsSearchPath = true
	} else {
		s.effects.AddParameter(name)
	}
}

func (s *scanner) readParameterName() (name string) {
	for s.isAtIdentifier() && len(name) <= maxNameLength {
		if name += string(s.text[:min(len(s.text), maxIdentifierLength)]); s.isInexact {
			name += namePlaceholder
		}
		if s.readToken(); !s.acceptToken(".") {
			break
		}
		name += "."
	}
	return name
}

// scanRoutine examines the language and the body of DO, CREATE FUNCTION or CREATE PROCEDURE.
func (s *scanner) scanRoutine() {
	defer func(former int) { s.maxText = former }(s.maxText)
	s.maxText = maxBodyLength
	var body []byte
	isDo, language := s.isAt("do"), "plpgsql"
	if s.scanToken(); isDo && s.kind != stringConstant && !s.isAt("language") {
		return // DO was an alias, as in "SELECT t.begin do".
	}
	for !s.isAtStatementEnd() {
		switch {
		case s.acceptToken("language"):
			language = string(s.text)
			if !s.isAtStatementEnd() {
				s.scanToken()
			}
		case isDo && s.kind == stringConstant || s.acceptToken("as"):
			body = s.appendStrings(body)
		default:
			s.scanToken()
		}
	}
	if len(body) > 0 && language != "plpgsql" && language != "sql" {
		s.effects.AddRisk(OtherLanguage)
	}
	scanCode(s.effects, routineBody, body, s.depth+1)
}

// appendStrings consumes adjacent string constants, which SQL joins, and appends them to sql.
func (s *scanner) appendStrings(sql []byte) []byte {
	for ; s.kind == stringConstant; s.readToken() {
		if s.isInexact || len(sql)+len(s.text) > maxBodyLength {
			s.effects.AddRisk(UnreadableSQL)
		} else {
			sql = append(sql, s.text...)
		}
	}
	return sql
}

// scanToken consumes at least one token. If that token begins a name, scanToken records the name, and examines a call.
func (s *scanner) scanToken() {
	switch {
	case !s.isAtIdentifier():
		s.readToken()
	case s.isInexact:
		s.effects.AddRisk(UnreadableSQL)
		s.readToken()
	case s.isAt("create") || s.isAt("into") && s.source != routineBody: // as in EXPLAIN ANALYZE CREATE, or SELECT INTO
		s.recordDDL()
		s.recordIdentifier()
	case !s.followsDot && s.acceptToken("insert", "merge"):
		s.acceptToken("into") // This INTO creates no table.
	case string(s.text) == "set_config":
		if s.recordIdentifier(); s.acceptToken("(") {
			s.scanSetConfig()
		} else if s.isAt("into") { // PL/pgSQL allows its INTO clause anywhere, even before the parenthesis.
			s.effects.AddRisk(ComputedName)
		}
	case string(s.text) == "current_setting":
		if s.recordIdentifier(); s.acceptToken("(") {
			if name := s.scanArguments()[0]; name.kind == stringConstant && strings.Contains(name.text, ".") &&
				isASCII(name.text) {
				s.effects.AddParameter(name.text)
			}
		}
	default:
		if slices.ContainsFunc(RiskyBuiltins, func(name string) bool { return name == string(s.text) }) {
			s.effects.AddRisk(Risk("calls " + string(s.text)))
		}
		s.recordIdentifier()
	}
}

// acceptToken consumes the current token if it is one of the given keywords or symbols. It records an unreserved
// keyword as an identifier, because a function or a relation can have the same name.
func (s *scanner) acceptToken(texts ...string) bool {
	if !s.isAt(texts...) {
		return false
	}
	if s.kind == word {
		s.recordIdentifier()
	} else {
		s.readToken()
	}
	return true
}

func (s *scanner) recordDDL() { s.effects.addIdentifier(hashIdentifier([]byte(EveryDDL))) }

// reservedWords lists frequent keywords that are a name only within quotes or after a dot.
var reservedWords = strings.Fields(`select from where and or not as on in order group limit user case end default
	then else into table to with all null true false`)

// recordIdentifier records and consumes the current token.
func (s *scanner) recordIdentifier() {
	if s.source == template && bytes.Contains(s.text, []byte(namePlaceholder)) {
		s.effects.addIdentifier(anyRelation)
	} else if s.followsDot || !s.isAt(reservedWords...) {
		s.effects.addIdentifier(hashIdentifier(s.text))
	}
	s.readToken()
}

func (s *scanner) scanSetConfig() {
	arguments := s.scanArguments()
	switch name, isLocal := arguments[0], arguments[2]; {
	case name.kind == stringConstant:
		s.effects.AddParameter(name.text)
	case isLocal == token{word, "true"} || isLocal == token{stringConstant, "true"}:
		s.effects.SetsSearchPath = true
	case name.kind == bindParameter && s.source == clientSQL && len(s.namePositions) < MaxNamePositions:
		position, _ := strconv.Atoi(name.text) // PostgreSQL rejects a number that is out of range.
		s.namePositions = append(s.namePositions, max(1, position))
	default:
		s.effects.AddRisk(ComputedName)
	}
}

// scanArguments consumes the rest of a call after its opening parenthesis, and returns the first arguments. An argument
// is the zero value unless it is a single token, apart from parentheses and casts that keep its value.
func (s *scanner) scanArguments() (arguments [3]token) {
	s.depth++
	defer func() { s.depth-- }()
	if s.depth > maxDepth {
		s.effects.AddRisk(UnreadableSQL)
		return arguments
	}
	for position, tokens, open := 0, 0, 1; open > 0 && !s.isAtStatementEnd(); {
		switch {
		case s.acceptToken("(", "["):
			open++
		case s.acceptToken(")", "]"):
			open--
		case open == 1 && s.acceptToken(","):
			position, tokens = position+1, 0
		case s.acceptToken("into"): // PL/pgSQL's INTO can even follow a dot, and its commas separate no arguments.
			s.effects.AddRisk(UnreadableSQL)
		case !s.followsDot && s.acceptToken("cast"):
		case !s.followsDot && s.acceptToken(":", "as"):
			s.acceptToken("text", "varchar", "bool", "boolean")
		default:
			var value token
			if tokens++; tokens == 1 && !s.isInexact {
				value = token{s.kind, string(s.text)}
			}
			if position < len(arguments) {
				arguments[position] = value
			}
			s.scanToken()
		}
	}
	return arguments
}

// scanDynamicSQL examines the expression after PL/pgSQL's EXECUTE. The expression is a risk unless it computes only
// quoted identifiers and quoted values, because any other text could be a statement.
func (s *scanner) scanDynamicSQL() {
	var sql []byte
	isKnown := true
	for hasOperand := true; hasOperand && isKnown; hasOperand = s.acceptToken("||") {
		if s.kind == stringConstant {
			sql = s.appendStrings(sql)
			continue
		}
		var text string
		text, isKnown = s.scanQuotingCall()
		sql = append(sql, text...)
	}
	if !isKnown || !isSafeTemplate(sql) || !s.isAtStatementEnd() && !s.isAt("into", "using", "loop") {
		s.effects.AddRisk(DynamicSQL)
	}
	// Even an unsafe template is scanned, because a function that is declared stateless may name parameters there.
	sql = bytes.ReplaceAll(sql, []byte(stringPlaceholder), []byte("'"+namePlaceholder+"'"))
	scanCode(s.effects, template, sql, s.depth+1)
}

// QuotingFunctions lists the built-in functions that may build a template. After EXECUTE in a routine's body, these
// names are assumed to mean those functions, so a function or prepared statement with such a name can hide a risk.
var QuotingFunctions = []string{"format", "quote_ident", "quote_literal", "quote_nullable"}

var formatSpecifier = regexp.MustCompile(`(?s)%[-\d$*]*.?`)

// scanQuotingCall returns the result of a call of format, quote_ident, quote_literal or quote_nullable, with
// placeholders for the quoted parts. The boolean is false for any other expression, and for a format with %s.
func (s *scanner) scanQuotingCall() (text string, isKnown bool) {
	_ = s.acceptToken("pg_catalog") && s.acceptToken(".")
	function := string(s.text)
	if !s.acceptToken(QuotingFunctions...) || !s.acceptToken("(") {
		return "", false
	}
	format := s.appendStrings(nil)
	isKnown = s.isAt(",", ")")
	switch s.scanArguments(); function {
	case "quote_ident":
		return namePlaceholder, true
	case "quote_literal", "quote_nullable":
		return stringPlaceholder, true
	}
	text = formatSpecifier.ReplaceAllStringFunc(string(format), func(specifier string) string {
		switch specifier[len(specifier)-1] {
		case '%':
			return "%"
		case 'L':
			return stringPlaceholder
		}
		isKnown = isKnown && strings.HasSuffix(specifier, "I")
		return namePlaceholder
	})
	return text, isKnown
}
