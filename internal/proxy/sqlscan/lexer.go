package sqlscan

import (
	"slices"
	"strings"
	"unicode/utf8"
)

type tokenKind int

const (
	endOfInput tokenKind = iota
	word                 // a keyword or an unquoted identifier, in lower case
	quotedIdentifier
	stringConstant
	bindParameter // The text is the number after the dollar sign.
	symbol        // any other single character
)

// token is a copy of a lexer's current token.
type token struct {
	kind tokenKind
	text string
}

// lexer splits SQL into tokens, by the rules of "Lexical Structure" in PostgreSQL's manual. It assumes that
// standard_conforming_strings is on. It keeps only the current token, so the input can have any length.
type lexer struct {
	input    []byte
	readMore func() []byte // returns the next part of the input, or nothing at its end; may be nil

	kind tokenKind
	text []byte // without quotes
	// isInexact means that the text was cut off, or has an escape sequence that the lexer does not decode.
	isInexact bool
}

// peek returns the next byte, or 0 at the end. As in the wire protocol, a zero byte ends the SQL.
func (l *lexer) peek() byte {
	if len(l.input) > 0 {
		return l.input[0]
	}
	return l.refill()
}

func (l *lexer) refill() byte {
	if l.readMore != nil {
		l.input = l.readMore()
		if len(l.input) > 0 {
			return l.input[0]
		}
	}
	return 0
}

func (l *lexer) readByte() byte {
	c := l.peek()
	if c != 0 {
		l.input = l.input[1:]
	}
	return c
}

// skipByte consumes the next byte if it is c.
func (l *lexer) skipByte(c byte) bool { return l.peek() == c && l.readByte() == c }

func (l *lexer) appendText(text ...byte) {
	if room := maxStringLength - len(l.text); len(text) > room {
		text, l.isInexact = text[:room], true
	}
	l.text = append(l.text, text...)
}

// appendUntil appends the input before the first of the given bytes to the text. It consumes and returns that byte.
func (l *lexer) appendUntil(first, second byte) byte {
	for l.peek() != 0 {
		for i, c := range l.input {
			if c == first || c == second || c == 0 {
				l.appendText(l.input[:i]...)
				l.input = l.input[i:]
				return l.readByte()
			}
		}
		l.appendText(l.input...)
		l.input = nil
	}
	return 0
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

func isLetter(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || c == '_' || c >= utf8.RuneSelf
}

// readToken replaces the current token by the next one.
func (l *lexer) readToken() {
	l.kind = symbol
	l.text = l.text[:0]
	l.isInexact = false
	switch c := l.readAfterSpace(); {
	case c == 0:
		l.kind = endOfInput
	case (c == 'e' || c == 'E') && l.skipByte('\''):
		l.readQuoted('\'', true)
	case c == '\'' || c == '"':
		l.readQuoted(c, false)
	case isLetter(c):
		l.readWord(c)
	case c == '$' && isDigit(l.peek()):
		l.kind = bindParameter
		for isDigit(l.peek()) {
			l.appendText(l.readByte())
		}
	case c == '$':
		l.readDollarQuoted()
	default:
		l.appendText(c)
	}
}

// readAfterSpace consumes and returns the next byte that is neither white space nor part of a comment.
func (l *lexer) readAfterSpace() byte {
	for {
		switch c := l.readByte(); {
		case c == '-' && l.skipByte('-'):
			for c != 0 && c != '\n' && c != '\r' {
				c = l.readByte()
			}
		case c == '/' && l.skipByte('*'):
			for depth := 1; depth > 0 && c != 0; {
				c = l.readByte()
				if c == '/' && l.skipByte('*') {
					depth++
				} else if c == '*' && l.skipByte('/') {
					depth--
				}
			}
		case c == 0 || c > ' ':
			return c
		}
	}
}

func (l *lexer) readWord(c byte) {
	for l.kind = word; ; l.input = l.input[1:] {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		if len(l.text) < maxIdentifierLength {
			l.text = append(l.text, c)
		}
		c = l.peek()
		if !isLetter(c) && !isDigit(c) && c != '$' {
			return
		}
	}
}

// readQuoted reads a string constant or an identifier, whose opening quote has been consumed.
func (l *lexer) readQuoted(quote byte, hasEscapes bool) {
	l.kind = stringConstant
	if quote == '"' {
		l.kind = quotedIdentifier
	}
	for {
		c := l.appendUntil(quote, '\\')
		if c == 0 || c == quote && !l.skipByte(quote) {
			return
		}
		if c == '\\' && hasEscapes {
			c = l.readByte()
			l.isInexact = l.isInexact || isDigit(c) || c == 'x' || c == 'u' || c == 'U'
			if i := strings.IndexByte("bfnrtv", c); i >= 0 {
				c = "\b\f\n\r\t\v"[i]
			}
		}
		l.appendText(c)
	}
}

// readDollarQuoted reads a string such as $tag$text$tag$, whose first byte has been consumed.
func (l *lexer) readDollarQuoted() {
	var tag []byte
	for (isLetter(l.peek()) || isDigit(l.peek())) && len(tag) < maxNameLength {
		tag = append(tag, l.readByte())
	}
	if len(tag) < maxNameLength && !l.skipByte('$') {
		return // PostgreSQL reports a syntax error.
	}
	l.kind = stringConstant
	for len(tag) < maxNameLength && l.appendUntil('$', '$') != 0 {
		matched := 0
		for matched < len(tag) && l.skipByte(tag[matched]) {
			matched++
		}
		if matched == len(tag) && l.skipByte('$') {
			return
		}
		l.appendText('$')
		l.appendText(tag[:matched]...)
	}
	l.input, l.readMore = nil, nil
}

// isAt reports whether the current token is one of the given keywords or symbols.
func (l *lexer) isAt(texts ...string) bool {
	return (l.kind == word || l.kind == symbol) &&
		slices.ContainsFunc(texts, func(text string) bool { return string(l.text) == text })
}

func (l *lexer) isAtIdentifier() bool { return l.kind == word || l.kind == quotedIdentifier }
