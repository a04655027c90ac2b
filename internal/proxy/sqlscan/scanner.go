package sqlscan

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// scanner adds the effects of one text to an Effects. Each scan method consumes the tokens that it examines.
type scanner struct {
	lexer
	effects *Effects
	// isBody means that the text is the body of a function or DO block. There, EXECUTE runs dynamic SQL, and $1 is no
	// bind parameter.
	isBody        bool
	depth         int
	namePositions []int // the numbers of the bind parameters that are names for set_config
	// expectsRelation means that the next name is a relation's, so that a parenthesis after it begins no call.
	expectsRelation bool
	// expectsField means that the next name follows an expression and a dot. It may be a call, because (x).f means
	// f(x).
	expectsField  bool
	isCreateIndex bool
}

// scanBody adds the effects of code in SQL or PL/pgSQL.
func scanBody(e *Effects, body []byte, depth int) {
	if depth > maxDepth {
		e.AddRisk(UnreadableSQL)
		return
	}
	s := scanner{lexer: lexer{input: body, maxText: maxBodyLength}, effects: e, isBody: true, depth: depth}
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
	s.expectsRelation, s.isCreateIndex = false, false
	if isDDL {
		s.recordDDL()
	}
	switch {
	case s.kind == word && s.isTextUnknown():
		s.effects.AddRisk(DynamicSQL)
	case !s.isBody && s.isAt("set", "reset"):
		s.readToken() // Outside a body, the word is certainly a keyword, so it is not recorded.
		s.scanSet(s.readParameterName())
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
		for s.isAt("create", "or", "replace", "unique") {
			s.scanToken()
		}
		s.isCreateIndex = s.isAt("index")
		if s.isAt("function", "procedure") { // The session may call the function, and drop it again.
			s.scanRoutine()
		} else if s.isTextUnknown() { // The computed word could be FUNCTION.
			s.effects.AddRisk(DynamicSQL)
		}
	}
	for !s.isAtStatementEnd() {
		switch {
		case s.isBody && s.isAt(blockKeywords...):
			s.scanToken()        // The word may be a function's name, as in loop(x).
			if !s.expectsField { // No statement begins within (x).loop.f.
				return
			}
		case s.isBody && !isDDL && s.isAt("execute") && !s.followsDot:
			// This EXECUTE is PL/pgSQL's, unlike those of GRANT and CREATE TRIGGER. It is not recorded, because callers
			// use MayContain("execute") to learn whether the session has executed a prepared statement.
			s.readToken()
			s.scanDynamicSQL()
		default:
			s.scanToken()
		}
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
	switch {
	case s.acceptToken("=", "to"), name == "role", name == "authorization", name == "time" && s.acceptToken("zone"):
		s.scanSetValue(",")
	case name == "constraints":
		s.scanSetValue(",", ".") // Only these names can be qualified. Elsewhere, t.%I may be a call.
	}
}

// scanSetValue consumes the names and strings in the value of a SET. A computed name does not count as a relation.
func (s *scanner) scanSetValue(separators ...string) {
	for s.isAtIdentifier() || s.kind == stringConstant {
		if !s.isTextUnknown() {
			s.scanToken()
		} else if s.readToken(); s.isAt("(") {
			// This is a computed call. In UPDATE loop SET a = %I(0), the table's name makes SET seem to be a statement.
			s.effects.AddRisk(DynamicSQL)
		}
		if !s.acceptToken(separators...) {
			return
		}
	}
}

func (s *scanner) readParameterName() (name string) {
	for s.isAtIdentifier() && len(name) <= maxNameLength {
		if name += string(s.text[:min(len(s.text), maxIdentifierLength)]); s.isInexact {
			name += unknownText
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
	if s.scanToken(); isDo && s.kind != stringConstant && !s.isAt("language") && !s.isTextUnknown() {
		return // DO was an alias, as in "SELECT t.begin do".
	}
	for !s.isAtStatementEnd() {
		switch {
		case s.acceptToken("language"):
			language = string(s.text)
			if !s.isAtStatementEnd() {
				s.scanToken()
			}
		case isDo && s.kind == word && s.isTextUnknown(): // The computed word could be LANGUAGE.
			s.effects.AddRisk(DynamicSQL)
			return
		case isDo && s.kind == stringConstant || s.acceptToken("as"):
			body = s.appendStrings(body)
		default:
			s.scanToken()
		}
	}
	if len(body) > 0 && language != "plpgsql" && language != "sql" {
		s.effects.AddRisk(OtherLanguage)
	}
	scanBody(s.effects, body, s.depth+1)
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
	isRelation, isField := s.expectsRelation, s.expectsField && s.followsDot
	s.expectsField = false
	s.expectsRelation = s.isAt("table", "exists", "view", "references") || s.isCreateIndex && s.isAt("on")
	switch {
	case !s.isAtIdentifier():
		s.readToken()
		s.scanFieldSelection()
	case !s.followsDot && s.isAt("insert", "merge"):
		s.recordIdentifier()
		s.expectsRelation = s.acceptToken("into")
	case s.isAt("create") || s.isAt("into") && !s.isBody: // EXPLAIN ANALYZE CREATE and SELECT INTO are DDL too.
		s.recordDDL()
		s.recordIdentifier()
	case s.isTextUnknown():
		if s.recordIdentifier(); isField || s.isAt("(") && !isRelation {
			s.effects.AddRisk(DynamicSQL)
		}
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
	if (isRelation || isField) && s.acceptToken(".") {
		s.expectsRelation, s.expectsField = isRelation, isField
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

// scanFieldSelection consumes a dot after an expression, and records in expectsField whether there was one.
func (s *scanner) scanFieldSelection() { s.expectsField = s.acceptToken(".") }

func (s *scanner) recordDDL() { s.effects.addIdentifier(hashIdentifier([]byte(EveryDDL))) }

// reservedWords lists frequent keywords that are a name only within quotes or after a dot.
var reservedWords = strings.Fields(`select from where and or not as on in order group limit user case end default
	then else into table to with all null true false`)

// recordIdentifier records and consumes the current token.
func (s *scanner) recordIdentifier() {
	if s.isTextUnknown() {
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
	case isLocal == argument{word, "true"} || isLocal == argument{stringConstant, "true"}:
		s.effects.SetsSearchPath = true
	case name.kind == bindParameter && !s.isBody && len(s.namePositions) < MaxNamePositions:
		position, _ := strconv.Atoi(name.text) // PostgreSQL rejects a number that is out of range.
		s.namePositions = append(s.namePositions, max(1, position))
	default:
		s.effects.AddRisk(ComputedName)
	}
}

// argument is an argument of a call that is a single token, apart from parentheses and casts that keep its value. Any
// other expression is the zero value.
type argument struct {
	kind tokenKind
	text string
}

// scanArguments consumes the rest of a call after its opening parenthesis, and returns the first arguments.
func (s *scanner) scanArguments() (arguments [3]argument) {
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
			s.scanFieldSelection()
		case open == 1 && s.acceptToken(","):
			position, tokens = position+1, 0
		case s.acceptToken("into"): // PL/pgSQL's INTO can even follow a dot, and its commas separate no arguments.
			s.effects.AddRisk(UnreadableSQL)
		case !s.followsDot && s.acceptToken("cast"):
		case !s.followsDot && s.acceptToken(":", "as"):
			s.acceptToken("text", "varchar", "bool", "boolean")
		default:
			var value argument
			if tokens++; tokens == 1 && !s.isTextUnknown() {
				value = argument{s.kind, string(s.text)}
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
	if !isKnown || isAmbiguousTemplate(sql) || !s.isAtStatementEnd() && !s.isAt("into", "using", "loop") {
		s.effects.AddRisk(DynamicSQL)
	}
	sql = bytes.ReplaceAll(sql, []byte(unknownString), []byte("'"+unknownText+"'"))
	scanBody(s.effects, sql, s.depth+1)
}

// unknownString is the placeholder for a computed string constant. It has no quotes, so that isAmbiguousTemplate can
// distinguish %L from '%I'. After that check, scanDynamicSQL replaces it by a string constant.
const unknownString = unknownText + "\xfe"

// isAmbiguousTemplate reports whether dynamic SQL may run as something other than it appears:
//   - A placeholder is within quotes or a comment, as in '%I'. Its value can end them, and add any statement.
//   - A placeholder could become the prefix of E'...' or U&"...", which have escape sequences.
//   - A statement begins with a placeholder. It could be any statement. This rule also catches a table named execute,
//     as in FROM execute quote_literal(a).
//   - A statement begins with EXECUTE, which here runs a prepared statement.
func isAmbiguousTemplate(sql []byte) bool {
	placeholder := []byte(unknownText)
	unquotedCount, beginsStatement := 0, true
	l := lexer{input: sql, maxText: maxIdentifierLength}
	for l.readToken(); l.kind != endOfInput; l.readToken() {
		if beginsStatement && (l.isTextUnknown() || l.isAt("execute")) {
			return true
		}
		if l.kind == word {
			unquotedCount += bytes.Count(l.text, placeholder)
		}
		beginsStatement = l.isAt(";")
	}
	return unquotedCount < bytes.Count(sql, placeholder) ||
		slices.ContainsFunc([]string{`'`, `&'`, `&"`}, func(suffix string) bool {
			return bytes.Contains(sql, []byte(unknownText+suffix))
		})
}

var formatSpecifier = regexp.MustCompile(`(?s)%[-\d$*]*.?`)

// scanQuotingCall returns the result of a call of format, quote_ident, quote_literal or quote_nullable, with
// placeholders for the quoted parts. The boolean is false for any other expression, and for a format with %s.
func (s *scanner) scanQuotingCall() (text string, isKnown bool) {
	_ = s.acceptToken("pg_catalog") && s.acceptToken(".")
	function := string(s.text)
	if !s.acceptToken("format", "quote_ident", "quote_literal", "quote_nullable") || !s.acceptToken("(") {
		return "", false
	}
	template := s.appendStrings(nil)
	isKnown = s.isAt(",", ")")
	switch s.scanArguments(); function {
	case "quote_ident":
		return unknownText, true
	case "quote_literal", "quote_nullable":
		return unknownString, true
	}
	text = formatSpecifier.ReplaceAllStringFunc(string(template), func(specifier string) string {
		switch specifier[len(specifier)-1] {
		case '%':
			return "%"
		case 'L':
			return unknownString
		}
		isKnown = isKnown && strings.HasSuffix(specifier, "I")
		return unknownText
	})
	return text, isKnown
}
