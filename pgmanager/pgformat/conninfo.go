package pgformat

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Conninfo is a libpq connection string in its keyword form.
type Conninfo map[string]string

// String renders the keywords in alphabetical order, each value quoted; empty values are left out.
func (c Conninfo) String() string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(c)) {
		if c[k] == "" {
			continue
		}
		v := strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(c[k])
		parts = append(parts, k+"='"+v+"'")
	}
	return strings.Join(parts, " ")
}

// ParseConninfo reads a keyword connection string; the URI form is an error.
func ParseConninfo(s string) (Conninfo, error) {
	c := Conninfo{}
	rest := strings.TrimLeft(s, " \t\n\r")
	for rest != "" {
		key, after, ok := strings.Cut(rest, "=")
		key = strings.TrimSpace(key)
		if !ok || key == "" || strings.ContainsAny(key, " \t\n\r:'\\") {
			return nil, fmt.Errorf("invalid connection string %q: expected keyword='value' pairs", Redact(s))
		}
		value, tail, ok := cutValue(strings.TrimLeft(after, " \t\n\r"))
		if !ok {
			return nil, fmt.Errorf("invalid connection string %q: unterminated value of %s", Redact(s), key)
		}
		c[key] = value
		rest = strings.TrimLeft(tail, " \t\n\r")
	}
	return c, nil
}

// cutValue parses the quoted or unquoted value at the start of the connection string s, and returns the value and the
// rest of s.
func cutValue(s string) (value, rest string, ok bool) {
	quoted := strings.HasPrefix(s, "'")
	if quoted {
		s = s[1:]
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\' && i+1 < len(s):
			i++
			b.WriteByte(s[i])
		case quoted && c == '\'':
			return b.String(), s[i+1:], true
		case !quoted && strings.IndexByte(" \t\n\r", c) >= 0:
			return b.String(), s[i:], true
		default:
			b.WriteByte(c)
		}
	}
	return b.String(), "", !quoted
}

// Redact returns "(hidden)" for a connection string that may contain a password, and any other string unchanged.
// Matriarch's own connection strings never contain a password.
func Redact(s string) string {
	if strings.Contains(strings.ToLower(s), "password") || strings.Contains(s, "://") {
		return "(hidden)"
	}
	return s
}

// PassfileLine renders one line of a libpq password file, valid for every host, port and database.
func PassfileLine(user, password string) string {
	esc := strings.NewReplacer(`\`, `\\`, `:`, `\:`)
	return "*:*:*:" + esc.Replace(user) + ":" + esc.Replace(password) + "\n"
}

// WithKeepalives returns a copy of c that has Matriarch's values for the TCP keepalive options that c does not set.
// Only libpq knows these options.
func (c Conninfo) WithKeepalives() Conninfo {
	all := Conninfo{
		"keepalives_idle": keepalivesIdle, "keepalives_interval": keepalivesInterval,
		"keepalives_count": keepalivesCount,
	}
	maps.Copy(all, c)
	return all
}
