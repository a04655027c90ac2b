package runbooks

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadableInATerminal(t *testing.T) {
	unreadable := regexp.MustCompile("(?m)^.{81,}$|^.*([^ -~\n]|`|\\*\\*|\\]\\().*$|^\\|.*$")
	for _, name := range Names() {
		text, _ := Text(name)
		for _, line := range unreadable.FindAllString(PlainText(text), -1) {
			t.Errorf("%s: wider than 80 columns, not ASCII, or still Markdown: %s", name, line)
		}
	}
}

func TestReferencesExist(t *testing.T) {
	for pattern, file := range map[string]string{
		`\b[CR]\d{3}\b`: "../internals/rules.md",
		"`(?:postgresql|certificates|sentinel|node)\\.[a-z_]+`": "../reference/configuration.md",
	} {
		known, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, name := range Names() {
			text, _ := Text(name)
			for _, word := range regexp.MustCompile(pattern).FindAllString(text, -1) {
				isFile := strings.HasSuffix(word, ".log`") || strings.HasSuffix(word, ".conf`")
				if !isFile && !strings.Contains(string(known), word) {
					t.Errorf("%s names %s, which %s does not have", name, word, file)
				}
			}
		}
	}
}

// TestLinksLeadToRunbooks checks that each link leads to a runbook, and has that runbook's name as its text. A reader
// in a terminal sees only the text.
func TestLinksLeadToRunbooks(t *testing.T) {
	for _, name := range Names() {
		text, _ := Text(name)
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			if _, ok := Text(m[1]); !ok || !strings.HasSuffix(m[0], "("+m[1]+".md)") {
				t.Errorf("%s: %s", name, m[0])
			}
		}
	}
}

// TestGroupsAreMentionedOnlyWithCitus checks that no paragraph mentions groups before the words "with Citus". It skips
// the runbooks for problems that only a Citus cluster can have.
func TestGroupsAreMentionedOnlyWithCitus(t *testing.T) {
	groupWord := regexp.MustCompile(`\b(groups?|coordinators?)\b`)
	for _, name := range Names() {
		if strings.HasPrefix(name, "citus-") || name == "no-restore-point" {
			continue
		}
		text, _ := Text(name)
		for paragraph := range strings.SplitSeq(strings.ToLower(text), "\n\n") {
			if general, _, _ := strings.Cut(paragraph, "with citus"); groupWord.MatchString(general) {
				t.Errorf("%s: %s", name, paragraph)
			}
		}
	}
}
