package docs_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestEveryTranscriptHasATest checks that a test opens each page of the guide that has a transcript. That test fails
// unless it runs all commands of the page; see test/harness/transcript.
func TestEveryTranscriptHasATest(t *testing.T) {
	tests := strings.Join(readAll(t, "../test/*/*_test.go"), "")
	transcript := regexp.MustCompile("(?m)^ *```console\n *[\\w-]+\\$ ")
	pages, err := filepath.Glob("guide/*.md")
	require.NoError(t, err)
	require.NotEmpty(t, pages)
	for _, page := range pages {
		name := filepath.Base(page)
		if transcript.MatchString(readAll(t, page)[0]) && !strings.Contains(tests, `.Open("`+name+`")`) {
			t.Errorf("no test runs the transcripts of %s; see docs/internals/testing.md#the-guides-transcripts", page)
		}
	}
}

// readAll returns the contents of the files that match a pattern.
func readAll(t *testing.T, pattern string) (contents []string) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	require.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		contents = append(contents, string(text))
	}
	return contents
}
