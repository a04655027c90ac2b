package pgformat

import (
	"regexp"
	"strings"
)

// QuoteSetting quotes a value for postgresql.conf. It escapes quotes, backslashes and line breaks.
func QuoteSetting(v string) string {
	return "'" + strings.NewReplacer("'", "''", `\`, `\\`, "\n", `\n`, "\r", `\r`).Replace(v) + "'"
}

// QuoteCommandArg quotes one argument of an archive_command or restore_command for the shell. It also doubles percent
// signs, which PostgreSQL would expand as placeholders.
func QuoteCommandArg(s string) string { return QuoteForShell(strings.ReplaceAll(s, "%", "%%")) }

// QuoteForShell returns s in single quotes, as one word of a POSIX shell.
func QuoteForShell(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

var plainShellWord = regexp.MustCompile(`^[A-Za-z0-9_./:-][A-Za-z0-9_./:=-]*$`)

// QuoteForShellIfNeeded is like QuoteForShell, but leaves a word without special characters unchanged.
func QuoteForShellIfNeeded(s string) string {
	if plainShellWord.MatchString(s) {
		return s
	}
	return QuoteForShell(s)
}

// QuoteIdent renders an SQL identifier; pg_hba.conf and synchronous_standby_names use the same form.
func QuoteIdent(s string) string { return `"` + strings.ReplaceAll(s, `"`, `""`) + `"` }

// QuoteLiteral renders an SQL string literal, independent of standard_conforming_strings.
func QuoteLiteral(s string) string {
	q := "'" + strings.ReplaceAll(s, "'", "''") + "'"
	if strings.Contains(s, `\`) {
		return " E" + strings.ReplaceAll(q, `\`, `\\`)
	}
	return q
}

// unquoteSetting reads one value of postgresql.conf, quoted or bare. ok is false if a quote is not closed.
func unquoteSetting(s string) (value string, ok bool) {
	if !strings.HasPrefix(s, "'") {
		end := strings.IndexAny(s, " \t#\r")
		if end < 0 {
			end = len(s)
		}
		return s[:end], true
	}
	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch {
		case s[i] == '\'' && i+1 < len(s) && s[i+1] == '\'':
			b.WriteByte('\'')
			i++
		case s[i] == '\'':
			return b.String(), true
		case s[i] == '\\' && i+1 < len(s):
			c, size := unescape(s[i+1:])
			b.WriteByte(c)
			i += size
		default:
			b.WriteByte(s[i])
		}
	}
	return "", false
}

// unescape decodes the escape sequence at the start of s, which follows a backslash. size is its length in bytes.
func unescape(s string) (c byte, size int) {
	if i := strings.IndexByte("bfnrt", s[0]); i >= 0 {
		return "\b\f\n\r\t"[i], 1
	}
	for ; size < min(3, len(s)) && '0' <= s[size] && s[size] <= '7'; size++ {
		c = c<<3 + s[size] - '0'
	}
	if size == 0 {
		return s[0], 1
	}
	return c, size
}
