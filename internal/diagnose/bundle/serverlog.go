package bundle

import (
	"regexp"
	"strings"

	"matriarch/internal/authz"
	"matriarch/internal/util/redact"
)

var (
	// quotedInput matches the start of a dollar-quoted string, and the phrases after which a PostgreSQL message quotes
	// a shell command or a line of a file.
	quotedInput = regexp.MustCompile(`\$[\pL\d_]*\$|command was: |échoué était|command ["\\]| line \d+: `)
	// apostrophe matches an English possessive or contraction, and a French elision.
	apostrophe = regexp.MustCompile(`(?i)\pL's |n't |\b(?:[cdjlmnst]|\pL*qu)'[aeiouyhàâéèêîô]`)
	// quotedParameter matches the messages in which the value of a parameter follows its name.
	quotedParameter = regexp.MustCompile(`parameter ["\\]+([^"\\]+)["\\]+(?: changed to |: )`)
	// csvEntryStart matches the timestamp with which an entry of csvlog begins.
	csvEntryStart = regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} `)
)

// redactServerLog truncates each entry of PostgreSQL's log where the entry begins to quote a value. Searching for known
// secrets would not be enough: SQL can contain a password in many forms, and earlier parameter values are no longer
// known.
//
// The format is stderr, csvlog or jsonlog. If isTail is true, text may begin in the middle of an entry, so the first
// entry is dropped.
func redactServerLog(text, format string, isTail bool) string {
	var out strings.Builder
	for i, entry := range splitEntries(text, format, isTail) {
		if i == 0 && isTail {
			continue
		}
		end := len(entry)
		if at := quotedInput.FindStringIndex(entry); at != nil {
			end = at[1]
		}
		// A string constant can directly follow a letter, as in N'abc', and then looks like an apostrophe. So if any
		// quote in the entry is not an apostrophe, truncate at the very first quote.
		if strings.Contains(apostrophe.ReplaceAllString(entry, ""), "'") {
			end = min(end, strings.IndexByte(entry, '\''))
		}
		for _, at := range quotedParameter.FindAllStringSubmatchIndex(entry, -1) {
			if !authz.IsParameterVisible(entry[at[2]:at[3]]) {
				end = min(end, at[1])
			}
		}
		out.WriteString(entry[:end])
		if end < len(entry) {
			out.WriteString(redact.Removed + "\n")
		}
	}
	return out.String()
}

// splitEntries splits a PostgreSQL log into its entries, each with its final newline. In the stderr format, an entry
// continues on lines that begin with a tab. In csvlog, an entry continues until its quotes are balanced.
func splitEntries(text, format string, isTail bool) (entries []string) {
	start := 0
	end := 0
	quotes := 0
	for line := range strings.Lines(text) {
		continues := strings.HasPrefix(line, "\t")
		if format == "csvlog" {
			quotesKnown := !isTail || len(entries) > 0
			continues = quotesKnown && quotes%2 == 1 || !csvEntryStart.MatchString(line)
		}
		if !continues && end > 0 {
			entries = append(entries, text[start:end])
			start = end
			quotes = 0
		}
		end, quotes = end+len(line), quotes+strings.Count(line, `"`)
	}
	return append(entries, text[start:])
}
