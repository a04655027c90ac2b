package transcript

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	// variableText matches what differs between runs: IDs, users, a lag that may not be known yet, and numbers, times
	// and positions with their units.
	variableText = regexp.MustCompile(`\b[0-9a-f]{8}(-[0-9a-f-]{27})?\b|[\w-]+@[\w.-]+|\([\d.]+ \w+ behind\)\.|` +
		`(\d[\d.:/_A-FITZ-]*( ?([kMGT]?B(/s)?|ms|min|[smhd])\b|[mh]\d+s?)?)+`)
	otherVersion = regexp.MustCompile(`\s\d+\.\d+\.\d+\s`)
	// layout matches white space and the rules of tables, which depend on the width of the variable text.
	layout = regexp.MustCompile(`[-+|\s]+`)
	// alwaysOptional matches the last event of `list` and `status`, and the progress of a checkpoint. Both depend on
	// the speed of the machine.
	alwaysOptional = regexp.MustCompile(`^  Last  |writing a (checkpoint|restartpoint)`)
)

// comparison checks the output of a command against the output that a page shows.
type comparison struct {
	version  string // Matriarch's version, the only number that must match
	optional []*regexp.Regexp
}

// check returns an error unless the words of each line that the page shows occur in the actual output. That output may
// have further lines, as it does on a slow machine, and may be wrapped elsewhere.
func (c comparison) check(shown, actual string) error {
	required := c.listRequiredLines(shown)
	if strings.TrimSpace(shown) == "" && len(c.listRequiredLines(actual)) > 0 {
		return fmt.Errorf("the page shows no output, but the output is:\n%s", actual)
	}
	words := c.normalize(actual)
	for _, line := range required {
		if !strings.Contains(words, c.normalize(line)) {
			return fmt.Errorf("the page shows %q, but the output is:\n%s", line, actual)
		}
	}
	return nil
}

// listRequiredLines returns the lines that have constant words, and are neither optional nor the continuation of an
// optional line. A continuation is indented by at least four more columns.
func (c comparison) listRequiredLines(output string) (required []string) {
	var continuation string // the indentation that continues the last line, if that line is optional
	for line := range strings.SplitSeq(output, "\n") {
		if continuation != "" && strings.HasPrefix(line, continuation) {
			continue
		}
		continuation = ""
		matches := func(pattern *regexp.Regexp) bool { return pattern.MatchString(line) }
		switch {
		case matches(alwaysOptional) || slices.ContainsFunc(c.optional, matches):
			continuation = strings.Repeat(" ", len(line)-len(strings.TrimLeft(line, " "))+4)
		case c.normalize(line) != " ":
			required = append(required, line)
		}
	}
	return required
}

// normalize returns the constant words of a text, each between two spaces.
func (c comparison) normalize(text string) string {
	text = strings.ReplaceAll(text+" ", " "+c.version, " RELEASE")
	text = otherVersion.ReplaceAllString(text, " VERSION ")
	return layout.ReplaceAllString(" "+variableText.ReplaceAllString(text, " "), " ")
}
