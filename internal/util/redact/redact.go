// Package redact removes secrets from free text, such as logs and error messages. It finds known secrets by their
// literal value, and others by their form: private keys, tokens, password hashes, and passwords in SQL, URLs and
// connection strings. Structured data needs an allow-list instead; see package authz.
package redact

import (
	"regexp"
	"slices"
	"strings"
)

// Removed is the text that replaces a secret.
const Removed = "[removed]"

// minSecretLength is the length in bytes of the shortest secret that is removed by value. Removing shorter strings
// would also remove ordinary words.
const minSecretLength = 6

const secretKeyName = `(?:passwd|password|passphrase|secret|credential|access_?key|api_?key|private_?key|authorization)`

const (
	keyBegin = `-----BEGIN [A-Z ]*PRIVATE KEY-----`
	keyEnd   = `-----END [A-Z ]*PRIVATE KEY-----`
)

var (
	// keyRegion matches from the BEGIN line of a PEM private key to its END line, or to the end of the text. Each line
	// in between may have a log prefix.
	keyRegion = regexp.MustCompile(`(?s)` + keyBegin + `.*?(?:` + keyEnd + `|$)`)
	// keyBlock matches a PEM private key only as far as its base64 lines go. A forged BEGIN line therefore cannot erase
	// the text that follows.
	keyBlock = regexp.MustCompile(keyBegin + `(?m:\r?\n[ \t]*[\w+/=.-]+\r?$|\\n[\w+/=]+)*` +
		`(?:(?:\s|\\n)*` + keyEnd + `)?`)
	// keyLine matches a run of base64 characters that is longer than any word or WAL segment name.
	keyLine = regexp.MustCompile(`[A-Za-z0-9+/]{40,}=*`)
)

// rule is a regular expression that recognizes one form of secret, with its replacement. The replacement keeps the text
// before the secret, such as the name of a key.
type rule struct {
	pattern     *regexp.Regexp
	replacement string
}

// ruleKeywords has, in lower case, a substring of everything that a rule can match.
var ruleKeywords = []string{
	"mt1.", "scram-sha-256$", "md5", "bearer", "basic", "://", "pass", "secret", "credential", "key", "authorization",
	"token",
}

func compileRules() []rule {
	mk := func(find, with string) rule { return rule{regexp.MustCompile(find), with} }
	return []rule{
		mk(`\bmt1\.[A-Za-z0-9_=.+/-]+`, Removed),
		mk(`SCRAM-SHA-256\$[^\s'"]+`, Removed),
		mk(`\bmd5[0-9a-f]{32}\b`, Removed),
		mk(`(?i)\b(bearer|basic)\s+[A-Za-z0-9_=.+/~-]{6,}`, "${1} "+Removed),
		mk(`(://[^\s:/@]*):[^\s@]+@`, "${1}:"+Removed+"@"),
		// SQL in a log: ALTER ROLE x PASSWORD 'y'.
		mk(`(?i)\b(password)(\s+)(?:E?'(?:[^'\\\n]|\n\t|\\.|'')*'?|\$\$.*?\$\$)`, "${1}${2}'"+Removed+"'"),
		// A key whose name suggests a secret, with a quoted value, as in JSON, YAML and postgresql.conf.
		mk(`(?i)([\w.-]*`+secretKeyName+`[\w.-]*\\?["']?\s*[:=]\s*)\\?"(?:[^"\\\n]|\\.)*\\?"`, `${1}"`+Removed+`"`),
		mk(`(?i)([\w.-]*`+secretKeyName+`[\w.-]*\\?["']?\s*[:=]\s*)'(?:[^'\\\n]|\\.|'')*'`, "${1}'"+Removed+"'"),
		// Such a key at the beginning of a line, with an unquoted value: remove the rest of the line.
		mk(`(?im)^(\s*[\w.-]*`+secretKeyName+`[\w.-]*\s*[:=]\s*)[^\s"'\[][^\n]*`, "${1}"+Removed),
		// An unquoted value elsewhere, as in connection strings and environments: remove up to the next delimiter.
		mk(`(?i)([\w.-]*(?:`+secretKeyName+`[\w.-]*|_key|token)=)[^\s"'&\[][^\s"'&,;]*`, "${1}"+Removed),
	}
}

// Redactor removes secrets from text. It finds known secrets by their value, and others by their form.
type Redactor struct {
	substrings *strings.Replacer
	words      map[string]bool // the secrets that are removed only as whole words
	rules      []rule
}

var (
	// plainWord matches a secret that has only lower-case letters or only digits. Such a secret is likely to occur
	// inside other words and numbers, so it is removed only as a whole word.
	plainWord = regexp.MustCompile(`^([a-z]+|\d+)$`)
	anyWord   = regexp.MustCompile(`[a-z]+|\d+`)
)

// New returns a Redactor that removes the given secrets, and anything that looks like a key, token or password. Given
// secrets shorter than six bytes are ignored.
func New(secrets []string) *Redactor {
	r := &Redactor{words: map[string]bool{}, rules: compileRules()}
	var substrings, pairs []string
	for _, s := range secrets {
		s = strings.TrimSpace(s)
		switch {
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

// Clean returns text with each secret replaced by "[removed]".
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
	return r.applyRulesNearKeywords(text)
}

// maxRuleLines is the most lines that a rule's match spans: a key, its separator and its value. Blank lines do not
// count, and neither do the lines that continue an entry of PostgreSQL's log after a tab.
const maxRuleLines = 3

// applyRulesNearKeywords has the same result as applyRules, which is too slow for megabytes of harmless text.
func (r *Redactor) applyRulesNearKeywords(text string) string {
	var out, passage strings.Builder
	linesLeft := 0
	for line := range strings.Lines(text) {
		lower := strings.ToLower(line)
		switch {
		case slices.ContainsFunc(ruleKeywords, func(word string) bool { return strings.Contains(lower, word) }):
			linesLeft = maxRuleLines
		case line[0] != '\t' && strings.TrimSpace(line) != "":
			linesLeft--
		}
		if linesLeft > 0 {
			passage.WriteString(line)
			continue
		}
		if passage.Len() > 0 {
			out.WriteString(r.applyRules(passage.String()))
			passage.Reset()
		}
		out.WriteString(line)
	}
	return out.String() + r.applyRules(passage.String())
}

func (r *Redactor) applyRules(text string) string {
	for _, x := range r.rules {
		text = x.pattern.ReplaceAllString(text, x.replacement)
	}
	return text
}
