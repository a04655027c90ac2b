package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"matriarch/test/harness/viewtest"
)

// TestHelpMentionsGroupsOnlyWithCitus checks all help texts except those of citus and of demo, which runs Citus.
func TestHelpMentionsGroupsOnlyWithCitus(t *testing.T) {
	texts := map[string][]string{"the manual page": {strings.ReplaceAll(manDescription, "\n", " ")}}
	for name, c := range allCommands() {
		if family, _, _ := strings.Cut(name, " "); family == "citus" || family == "demo" {
			continue
		}
		texts[name] = []string{c.Usage, c.ArgsUsage, c.Description}
		for _, flag := range c.Flags {
			if flag.Names()[0] != "columns" { // Its usage lists the names of columns, of which one is "group".
				texts[name] = append(texts[name], flag.(cli.DocGenerationFlag).GetUsage())
			}
		}
	}
	// These may mention groups: the examples below "With Citus:", a remark in parentheses, and the rest of a sentence.
	withCitus := regexp.MustCompile(`(?i)with Citus:(\n +.*)+|\(with Citus[^)]*\)|with Citus, .*?(\. |\n|$)`)
	for name, parts := range texts {
		for _, text := range parts {
			if found := viewtest.GroupWords.FindAllString(withCitus.ReplaceAllString(text, ""), -1); found != nil {
				t.Errorf("%s: %q", name, found)
			}
		}
	}
}
