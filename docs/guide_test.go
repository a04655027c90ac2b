package docs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestGuideIsShort checks the number of words that `cat docs/guide/*.md | wc -w` prints.
func TestGuideIsShort(t *testing.T) {
	const limit = 20_000
	pages, err := filepath.Glob("guide/*.md")
	require.NoError(t, err, "found no pages")
	require.NotEmpty(t, pages, "found no pages")
	words := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		words += len(strings.Fields(string(text)))
	}
	if words > limit {
		t.Errorf("the guide has %d words, but may have at most %d; move details to docs/reference", words, limit)
	}
}
