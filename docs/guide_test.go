package docs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestGuideIsShort checks the number of words that `cat docs/guide/*.md | wc -w` prints.
func TestGuideIsShort(t *testing.T) {
	const limit = 20_000
	pages, err := filepath.Glob("guide/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("found no pages: %v", err)
	}
	words := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		words += len(strings.Fields(string(text)))
	}
	if words > limit {
		t.Errorf("the guide has %d words, but may have at most %d; move details to docs/reference", words, limit)
	}
}
