package docs_test

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	codeBlock   = regexp.MustCompile("(?s)```.*?```")
	mention     = regexp.MustCompile(`\b(?:docs|deploy)/[\w/-]+\.md(?:#[\w-]+)?`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// TestSourcesNameExistingPages checks the pages and anchors that messages and comments name. `make docs` checks the
// links between pages.
func TestSourcesNameExistingPages(t *testing.T) {
	root := os.DirFS("..")
	check := func(from, target string) {
		file, anchor, _ := strings.Cut(target, "#")
		page, err := fs.ReadFile(root, file)
		if err != nil {
			t.Errorf("%s: %v", from, err)
			return
		}
		matches := func(h []string) bool {
			return anchor == strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-")
		}
		headings := heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(string(page), ""), -1)
		if anchor != "" && !slices.ContainsFunc(headings, matches) {
			t.Errorf("%s: %s has no heading #%s", from, file, anchor)
		}
	}
	err := fs.WalkDir(root, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && file != "." &&
			(file[0] == '.' || file == "bin" || file == "dist" || file == "site" || strings.HasSuffix(file, "-out")):
			return fs.SkipDir
		case slices.Contains([]string{".go", ".sh", ".yaml", ".yml"}, path.Ext(file)):
			source, err := fs.ReadFile(root, file)
			if err != nil {
				return err
			}
			for _, target := range mention.FindAllString(string(source), -1) {
				check(file, target)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
