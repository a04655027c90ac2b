package docs

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestContributingQuotesRealCode checks each line of a Go example against the files that its section names.
func TestContributingQuotesRealCode(t *testing.T) {
	read := func(file string) string {
		text, err := os.ReadFile("../" + file)
		require.NoError(t, err)
		return string(text)
	}
	squeeze := func(s string) string { return strings.Join(strings.Fields(s), " ") }
	goFile, example := regexp.MustCompile("`(\\w+/[\\w/]+\\.go)`"), regexp.MustCompile("(?s)```go(.*?)```")
	checked := 0
	for section := range strings.SplitSeq(read("CONTRIBUTING.md"), "\n## ") {
		var source strings.Builder
		for _, m := range goFile.FindAllStringSubmatch(section, -1) {
			source.WriteString(squeeze(read(m[1])))
		}
		for _, m := range example.FindAllStringSubmatch(section, -1) {
			for line := range strings.Lines(m[1]) {
				checked++
				if !strings.Contains(source.String(), squeeze(line)) {
					t.Errorf("no file of the section has the line %q", squeeze(line))
				}
			}
		}
	}
	if checked == 0 {
		t.Error("found no examples")
	}
}
