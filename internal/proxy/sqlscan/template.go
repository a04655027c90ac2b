package sqlscan

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// A template is the text of dynamic SQL, with these placeholders for its computed parts. Both are invalid in UTF-8, and
// the lexer reads them as letters.
const (
	namePlaceholder   = "\xff"                   // from %I or quote_ident: an identifier or an unreserved keyword
	stringPlaceholder = namePlaceholder + "\xfe" // from %L, quote_literal or quote_nullable
)

// maxTemplateTokens bounds the memory for one statement of a template.
const maxTemplateTokens = 10000

var (
	// safeCommands lists the commands that may have placeholders, apart from CREATE and ALTER.
	safeCommands = strings.Fields(`( select with values table insert update delete merge call copy truncate lock set
		reset show notify analyze cluster reindex refresh drop comment grant revoke reassign`)
	// safeWordsInDDL lists the words that may follow CREATE, CREATE OR REPLACE and ALTER in a template.
	safeWordsInDDL = strings.Fields(`table temp temporary unlogged recursive view materialized index unique sequence
		trigger constraint policy statistics publication schema database role user default`)
	// functionKeywords lists the keywords that call a function although no parenthesis follows them.
	functionKeywords = strings.Fields(`collation current_catalog current_date current_role current_schema current_time
		current_timestamp current_user localtime localtimestamp session_user system_user user`)
)

// isSafeTemplate reports whether the placeholders of a template can only become values, or names that anyRelation
// covers. It accepts only the commands and positions that are known to be safe.
func isSafeTemplate(sql []byte) bool {
	placeholders, unquotedPlaceholders := bytes.Count(sql, []byte(namePlaceholder)), 0
	if placeholders == 0 {
		return true
	}
	l := lexer{input: sql, maxText: maxIdentifierLength}
	for l.readToken(); l.kind != endOfInput; l.readToken() {
		var s templateStatement
		for ; !l.isAtStatementEnd() && len(s) < maxTemplateTokens; l.readToken() {
			s = append(s, token{l.kind, string(l.text)})
			if l.kind == word {
				unquotedPlaceholders += bytes.Count(l.text, []byte(namePlaceholder))
			}
		}
		if !l.isAtStatementEnd() || len(s) > 0 && !s.isSafe() {
			return false
		}
	}
	// The value of a placeholder within quotes or a comment, as in '%I', could end them and add any statement.
	return unquotedPlaceholders == placeholders && !touchesQuote(sql)
}

// nextToQuote matches a placeholder, written as a zero byte, that could merge with a quoted token, or become part of
// U&"..." or of a dollar quote.
var nextToQuote = regexp.MustCompile(`(["'$]|[uU]&)\x00|\x00(["'$]|&["'\x00])`)

// touchesQuote reports whether a placeholder could change how the text next to it is quoted.
func touchesQuote(sql []byte) bool {
	// A regular expression cannot contain invalid UTF-8.
	toZeroBytes := strings.NewReplacer(stringPlaceholder, "\x00", namePlaceholder, "\x00")
	return nextToQuote.MatchString(toZeroBytes.Replace(string(sql)))
}

// templateStatement has the tokens of one statement of a template.
type templateStatement []token

// tokenAt returns the zero token for an index that is out of range.
func (s templateStatement) tokenAt(i int) token {
	if i < 0 || i >= len(s) {
		return token{}
	}
	return s[i]
}

// hasKeywordAt reports whether a token is one of the given keywords, and not part of a qualified name.
func (s templateStatement) hasKeywordAt(i int, keywords ...string) bool {
	return s.tokenAt(i).isOneOf(keywords...) && !s.tokenAt(i-1).isOneOf(".")
}

func (s templateStatement) isSafe() bool {
	hasFunctionInFrom, openParentheses := s.mayHaveFunctionInFrom(), 0
	for i, t := range s {
		switch {
		case t.isOneOf("("):
			openParentheses++
		case t.isOneOf(")"):
			openParentheses--
		case !strings.Contains(t.text, namePlaceholder):
		case s.tokenAt(i+1).kind == stringConstant:
			return false // %L can produce E'...'. PostgreSQL then reads an adjacent string with backslash escapes too.
		case t.text == stringPlaceholder:
		case !isAlwaysName(t.text) || !s.isSafeName(i, openParentheses, hasFunctionInFrom):
			return false
		}
	}
	return s.isSafeCommand()
}

func (s templateStatement) isSafeCommand() bool {
	switch {
	case !s.hasKeywordAt(0, "create", "alter"):
		return s[0].isOneOf(safeCommands...)
	case s.hasKeywordAt(1, "foreign"):
		return s.hasKeywordAt(2, "table")
	case s.hasKeywordAt(1, "or"):
		return s.hasKeywordAt(3, safeWordsInDDL...)
	}
	return s.hasKeywordAt(1, safeWordsInDDL...)
}

// isAlwaysName reports whether a word with placeholders cannot produce a string, or a reserved keyword such as FROM.
// That is true of %I and log_%I, but not of fr%I. Each constant part counts, because a quoted value splits the word.
func isAlwaysName(word string) bool {
	for part := range strings.SplitSeq(word, namePlaceholder) {
		if part != "" && !strings.ContainsAny(part, "_0123456789") {
			return false
		}
	}
	return !strings.Contains(word, stringPlaceholder) && !strings.Contains(word, namePlaceholder+namePlaceholder)
}

// maxQualifiers is the most names that can precede another, as in database.schema.table.column.
const maxQualifiers = 3

// isSafeName reports whether the computed name at an index can run no code, except for that of a relation or of a
// function of a row.
func (s templateStatement) isSafeName(i, openParentheses int, hasFunctionInFrom bool) bool {
	first := i // the first part of the qualified name
	for s.tokenAt(first-1).isOneOf(".") && s.tokenAt(first-2).isIdentifier() && i-first < 2*maxQualifiers {
		first -= 2
	}
	switch {
	case s.tokenAt(first - 1).isOneOf("."):
		return false // The field selection (x).f can mean f(x).
	case s.beginsRelationName(first):
		return true
	case s.tokenAt(i + 1).isOneOf("("):
		return false
	case s.hasKeywordAt(first-1, "from", "join") && openParentheses == 0 && !s.tokenAt(first-2).isOneOf("distinct"):
		return true // The name is in a FROM clause, and not in extract(a FROM b) or IS DISTINCT FROM b.
	case first < i:
		return !hasFunctionInFrom // The name t.f can mean f(t), and the alias of a function can have any type.
	}
	return !s.hasKeywordAt(0, "create") || !s.tokenAt(i-1).isOneOf("as") // It could be CREATE TABLE t AS EXECUTE.
}

// beginsRelationName reports whether an index is a position where a relation's name is valid, but no expression. A
// parenthesis after such a name begins a list of columns.
func (s templateStatement) beginsRelationName(i int) bool {
	isCreateIndex := s.hasKeywordAt(0, "create") && s.hasKeywordAt(1, "index", "unique")
	// The table is the fifth token of "CREATE POLICY name ON table".
	isPolicyTable := s.hasKeywordAt(0, "create", "alter") && s.hasKeywordAt(1, "policy") && i == 4
	return isPolicyTable || s.hasKeywordAt(i-1, "into", "update", "table", "exists", "view", "references", "copy") ||
		isCreateIndex && s.hasKeywordAt(i-1, "on", "only")
}

// mayHaveFunctionInFrom reports whether a FROM or USING clause may have an item that is a function call.
func (s templateStatement) mayHaveFunctionInFrom() bool {
	isInFrom := []bool{false} // for each level of parentheses
	isAtItemStart := false    // Only parentheses and qualifiers have followed the beginning of an item.
	for i, t := range s {
		level := len(isInFrom) - 1
		switch {
		case isAtItemStart && s.mayCallFunction(i):
			return true
		case t.isOneOf("from", "using", "join"):
			isInFrom[level], isAtItemStart = true, true
		case s.hasKeywordAt(i, "select", "where", "order", "returning"):
			isInFrom[level], isAtItemStart = false, false
		case t.isOneOf("("):
			isInFrom = append(isInFrom, false)
		case t.isOneOf(")"):
			isInFrom, isAtItemStart = isInFrom[:max(1, level)], false
		case t.isOneOf(","):
			isAtItemStart = isInFrom[level]
		case !t.isOneOf("lateral", ".") && !s.tokenAt(i+1).isOneOf("."):
			isAtItemStart = false
		}
	}
	return false
}

// mayCallFunction reports whether the token at an index, which is in the name of a FROM item, may be a function's name.
func (s templateStatement) mayCallFunction(i int) bool {
	if s[i].isIdentifier() && s.tokenAt(i+1).isOneOf("(") {
		return !s.hasKeywordAt(i, "select", "values", "lateral")
	}
	parts := strings.Split(s[i].text, namePlaceholder)
	if len(parts) == 1 || s[i].text == namePlaceholder {
		return s.hasKeywordAt(i, functionKeywords...)
	}
	return slices.ContainsFunc(functionKeywords, func(keyword string) bool { // An example is current_%I.
		return strings.HasPrefix(keyword, parts[0]) && strings.HasSuffix(keyword, parts[len(parts)-1])
	})
}
