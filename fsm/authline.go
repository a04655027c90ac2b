package fsm

import (
	"errors"
	"math/bits"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// AuthToken is one word of a line of pg_hba.conf or pg_ident.conf.
type AuthToken struct {
	Raw    string // Raw is the token as it is written in the file.
	Text   string // Text is the token without its quotes.
	Quoted bool   // Quoted means that the token begins with a quote, so it is neither a keyword nor a file reference.
}

// File returns the path of a token of the form @path, and "" for any other token.
func (t AuthToken) File() string {
	if path, ok := strings.CutPrefix(t.Text, "@"); ok && !t.Quoted {
		return path
	}
	return ""
}

// IsKeyword reports whether the token is unquoted and equals the given word.
func (t AuthToken) IsKeyword(word string) bool { return !t.Quoted && t.Text == word }

// AuthField is one column of a line of pg_hba.conf or pg_ident.conf: one or more comma-separated tokens.
type AuthField []AuthToken

// String returns the column as PostgreSQL can read it.
func (f AuthField) String() string {
	raw := make([]string, len(f))
	for i, t := range f {
		raw[i] = t.Raw
	}
	return strings.Join(raw, ",")
}

// AuthLine is a line of pg_hba.conf or pg_ident.conf, split into columns.
type AuthLine []AuthField

// authBlanks are the characters that separate columns.
const authBlanks = " \t\r"

// ParseAuthLine splits one line by the rules of PostgreSQL's manual ("The pg_hba.conf File"), and drops its comment.
// The result is empty for a blank line. An unterminated quote extends to the end of the line, as in PostgreSQL.
func ParseAuthLine(text string) AuthLine {
	var line AuthLine
	for continued := false; ; {
		text = strings.TrimLeft(text, authBlanks+",")
		if text == "" || text[0] == '#' {
			return line
		}
		token := scanAuthToken(text)
		if continued {
			line[len(line)-1] = append(line[len(line)-1], token)
		} else {
			line = append(line, AuthField{token})
		}
		text = text[len(token.Raw):]
		continued = strings.HasPrefix(text, ",")
	}
}

// scanAuthToken returns the token at the start of text.
func scanAuthToken(text string) AuthToken {
	var word []byte
	end, inQuotes := 0, false
	for ; end < len(text) && (inQuotes || !strings.ContainsRune(authBlanks+",#", rune(text[end]))); end++ {
		switch {
		case text[end] != '"':
			word = append(word, text[end])
		case inQuotes && strings.HasPrefix(text[end+1:], `"`):
			word = append(word, '"')
			end++
		default:
			inQuotes = !inQuotes
		}
	}
	return AuthToken{Raw: text[:end], Text: string(word), Quoted: text[0] == '"'}
}

// String returns the line as PostgreSQL can read it.
func (l AuthLine) String() string {
	columns := make([]string, len(l))
	for i, f := range l {
		columns[i] = f.String()
	}
	return strings.Join(columns, " ")
}

// Word returns the text of a column's first token, and "" if the line has no such column.
func (l AuthLine) Word(column int) string {
	if column >= len(l) {
		return ""
	}
	return l[column][0].Text
}

// IsInclude reports whether the line is one of the include directives of PostgreSQL 16 and later.
func (l AuthLine) IsInclude() bool {
	return len(l) == 2 && slices.Contains([]string{"include", "include_if_exists", "include_dir"}, l.Word(0))
}

// ReadsFiles reports whether the line makes PostgreSQL read another file, through an include directive or an @file
// token.
func (l AuthLine) ReadsFiles() bool {
	return l.IsInclude() || slices.ContainsFunc(slices.Concat(l...), func(t AuthToken) bool { return t.File() != "" })
}

// netmask matches the start of every numeric address that getaddrinfo(3) accepts, such as 255.255.255.000 or
// 0xff000000. It matches no authentication method.
var netmask = regexp.MustCompile(`^([0-9]|[[:xdigit:]]*:)`)

// MethodColumn returns the index of the column in which PostgreSQL expects the authentication method of this
// pg_hba.conf line.
func (l AuthLine) MethodColumn() int {
	if l.Word(0) == "local" {
		return 3
	}
	if netmask.MatchString(l.Word(4)) && !strings.Contains(l.Word(3), "/") {
		return 5
	}
	return 4
}

// Network returns the network of a host line, if the line gives one in CIDR notation or with a contiguous netmask.
func (l AuthLine) Network() (netip.Prefix, bool) {
	const addressColumn, netmaskColumn = 3, 4
	if len(l) <= addressColumn || len(l[addressColumn]) > 1 {
		return netip.Prefix{}, false
	}
	if network, err := netip.ParsePrefix(l.Word(addressColumn)); err == nil {
		return network, true
	}
	address, err := netip.ParseAddr(l.Word(addressColumn))
	mask, maskErr := netip.ParseAddr(l.Word(netmaskColumn))
	if err != nil || maskErr != nil || address.BitLen() != mask.BitLen() {
		return netip.Prefix{}, false
	}
	ones := 0
	for _, b := range mask.AsSlice() {
		ones += bits.OnesCount8(b)
	}
	return netip.PrefixFrom(address, ones), netip.PrefixFrom(mask, ones).Masked().Addr() == mask
}

// AuthMethods are the authentication methods of pg_hba.conf.
var AuthMethods = []string{
	"trust", "reject", "scram-sha-256", "md5", "password", "gss", "sspi", "ident", "peer", "ldap", "radius", "cert",
	"pam", "bsd", "oauth",
}

// WithoutOptions returns the type, database, user, address and method of a line of pg_hba.conf. It omits the
// authentication options, because they may contain passwords. It also omits them from a malformed line that has too few
// columns.
func (l AuthLine) WithoutOptions() string {
	l = l[:min(len(l), l.MethodColumn()+1)]
	for i, f := range l {
		if strings.Contains(f.String(), "=") {
			return l[:i].String()
		}
		if i >= 3 && slices.Contains(AuthMethods, l.Word(i)) {
			return l[:i+1].String()
		}
	}
	return l.String()
}

// CheckOneAuthLine returns an error unless the argument is exactly one line of pg_hba.conf or pg_ident.conf, without a
// trailing backslash that would join it to the next line. The error does not quote the line.
func CheckOneAuthLine(text string) error {
	switch {
	case strings.TrimSpace(text) == "" || strings.ContainsAny(text, "\n\r\x00"):
		return errors.New("the rule must be a single, non-empty line")
	case strings.HasSuffix(strings.TrimRight(text, authBlanks), `\`),
		strings.HasSuffix(ParseAuthLine(text).String(), `\`):
		return errors.New("a line must not end in a backslash, which would join it to the next line")
	}
	return nil
}
