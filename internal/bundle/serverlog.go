package bundle

import (
	"regexp"
	"strings"

	"matriarch/internal/authz"
	"matriarch/internal/redact"
)

var (
	// quotedInput matches the start of a dollar-quoted string, and the messages in which PostgreSQL goes on to quote a
	// command or a line of a file.
	quotedInput = regexp.MustCompile(`\$[\pL\d_]*\$|command was: |échoué était|command ["\\]| line \d+: `)
	// apostrophe matches an English possessive or contraction, and a French elision.
	apostrophe = regexp.MustCompile(`(?i)\pL's |n't |\b(?:[cdjlmnst]|\pL*qu)'[aeiouyhàâéèêîô]`)
	// quotedParameter matches the messages in which the value of a parameter follows its name.
	quotedParameter = regexp.MustCompile(`parameter ["\\]+([^"\\]+)["\\]+(?: changed to |: )`)
	// csvEntryStart matches the timestamp with which an entry of csvlog begins.
	csvEntryStart = regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} `)
)

// redactServerLog cuts each entry of PostgreSQL's log off where it begins to quote a value, because SQL has too many
// ways to hold a password, and earlier values of parameters are no longer known. format is stderr, csvlog or jsonlog.
// If isTail is set, the text may begin within an entry, and that entry is dropped.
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
		// SQL needs no space before a constant, as in N'abc'. So one quote that is no apostrophe makes all suspect.
		if strings.Contains(apostrophe.ReplaceAllString(entry, ""), "'") {
			end = min(end, strings.IndexByte(entry, '\''))
		}
		for _, at := range quotedParameter.FindAllStringSubmatchIndex(entry, -1) {
			if !authz.IsParameterVisible(entry[at[2]:at[3]]) {
				end = min(end, at[1])
			}
		}
		if out.WriteString(entry[:end]); end < len(entry) {
			out.WriteString(redact.Removed + "\n")
		}
	}
	return out.String()
}

// splitEntries splits a log into its entries, each with its final newline. An entry of stderr continues on lines that
// begin with a tab, and an entry of csvlog continues until its quotes are balanced.
func splitEntries(text, format string, isTail bool) (entries []string) {
	start, end, quotes := 0, 0, 0
	for line := range strings.Lines(text) {
		continues := strings.HasPrefix(line, "\t")
		if format == "csvlog" {
			quotesKnown := !isTail || len(entries) > 0
			continues = quotesKnown && quotes%2 == 1 || !csvEntryStart.MatchString(line)
		}
		if !continues && end > 0 {
			entries, start, quotes = append(entries, text[start:end]), end, 0
		}
		end, quotes = end+len(line), quotes+strings.Count(line, `"`)
	}
	return append(entries, text[start:])
}
