// Package redact removes secrets from free text, such as logs and error messages. It finds known secrets by their
// literal value, and others by their form: private keys, tokens, password hashes, and passwords in SQL, URLs and
// connection strings. Structured data needs an allow-list instead; see package authz.
package redact

import (
	"regexp"
	"slices"
	"strings"
)

// Removed stands where a secret was.
const Removed = "[removed]"

// minSecretLength is the length from which a given secret is looked for: a shorter one would take ordinary words out.
const minSecretLength = 6

const secretKeyName = `(?:passwd|password|passphrase|secret|credential|access_?key|api_?key|private_?key|authorization)`

const (
	keyBegin = `-----BEGIN [A-Z ]*PRIVATE KEY-----`
	keyEnd   = `-----END [A-Z ]*PRIVATE KEY-----`
)

var (
	// keyRegion matches the text that may hold the lines of a private key, each perhaps behind the prefix of a log.
	keyRegion = regexp.MustCompile(`(?s)` + keyBegin + `.*?(?:` + keyEnd + `|$)`)
	// keyBlock matches a private key up to its last line of base64, so that a forged first line erases no other text.
	keyBlock = regexp.MustCompile(keyBegin + `(?m:\r?\n[ \t]*[\w+/=.-]+\r?$|\\n[\w+/=]+)*` +
		`(?:(?:\s|\\n)*` + keyEnd + `)?`)
	// keyLine matches a line of base64 that is longer than any word or name of a WAL segment.
	keyLine = regexp.MustCompile(`[A-Za-z0-9+/]{40,}=*`)
)

// rule replaces what looks like a secret; what stands before it stays.
type rule struct {
	find *regexp.Regexp
	with string
}

func rules() []rule {
	mk := func(find, with string) rule { return rule{regexp.MustCompile(find), with} }
	return []rule{
		mk(`\bmt1\.[A-Za-z0-9_=.+/-]+`, Removed),
		mk(`SCRAM-SHA-256\$[^\s'"]+`, Removed),
		mk(`\bmd5[0-9a-f]{32}\b`, Removed),
		mk(`(?i)\b(bearer|basic)\s+[A-Za-z0-9_=.+/~-]{6,}`, "${1} "+Removed),
		mk(`(://[^\s:/@]*):[^\s@]+@`, "${1}:"+Removed+"@"),
		// SQL in a log: ALTER ROLE x PASSWORD 'y'.
		mk(`(?i)\b(password)(\s+)(?:E?'(?:[^'\\\n]|\n\t|\\.|'')*'?|\$\$.*?\$\$)`, "${1}${2}'"+Removed+"'"),
		// A key that tells, and a value in quotes: JSON, YAML, postgresql.conf, key='value'.
		mk(`(?i)([\w.-]*`+secretKeyName+`[\w.-]*\\?["']?\s*[:=]\s*)\\?"(?:[^"\\\n]|\\.)*\\?"`, `${1}"`+Removed+`"`),
		mk(`(?i)([\w.-]*`+secretKeyName+`[\w.-]*\\?["']?\s*[:=]\s*)'(?:[^'\\\n]|\\.|'')*'`, "${1}'"+Removed+"'"),
		// The same at the beginning of a line, without quotes: the rest of the line.
		mk(`(?im)^(\s*[\w.-]*`+secretKeyName+`[\w.-]*\s*[:=]\s*)[^\s"'\[][^\n]*`, "${1}"+Removed),
		// Elsewhere without quotes: up to the next blank. Connection strings and environments.
		mk(`(?i)([\w.-]*(?:`+secretKeyName+`[\w.-]*|_key|token)=)[^\s"'&\[][^\s"'&,;]*`, "${1}"+Removed),
	}
}

// Redactor removes secrets from text.
type Redactor struct {
	substrings *strings.Replacer
	words      map[string]bool // the secrets that are removed only as whole words
	rules      []rule
}

var (
	// plainWord matches a secret that is likely to occur within other words and numbers.
	plainWord = regexp.MustCompile(`^([a-z]+|\d+)$`)
	anyWord   = regexp.MustCompile(`[a-z]+|\d+`)
)

// New returns a Redactor that also removes the given secrets, if they have at least six bytes.
func New(secrets []string) *Redactor {
	r := &Redactor{words: map[string]bool{}, rules: rules()}
	var substrings, pairs []string
	for _, s := range secrets {
		switch s = strings.TrimSpace(s); {
		case len(s) < minSecretLength:
		case plainWord.MatchString(s):
			r.words[s] = true
		default:
			substrings = append(substrings, s)
		}
	}
	// The longest secret comes first, because it may begin with another secret.
	slices.SortFunc(substrings, func(a, b string) int { return len(b) - len(a) })
	for _, s := range substrings {
		pairs = append(pairs, s, Removed)
	}
	r.substrings = strings.NewReplacer(pairs...)
	return r
}

// Clean returns text without secrets.
func (r *Redactor) Clean(text string) string {
	text = r.substrings.Replace(text)
	if len(r.words) > 0 {
		text = anyWord.ReplaceAllStringFunc(text, func(word string) string {
			if r.words[word] {
				return Removed
			}
			return word
		})
	}
	text = keyRegion.ReplaceAllStringFunc(text, func(region string) string {
		return keyLine.ReplaceAllString(keyBlock.ReplaceAllString(region, Removed), Removed)
	})
	for _, x := range r.rules {
		text = x.find.ReplaceAllString(text, x.with)
	}
	return text
}
