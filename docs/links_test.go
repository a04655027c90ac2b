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
	link        = regexp.MustCompile(`\]\(([^):\s]+)\)`) // without a colon, so no URL
	mention     = regexp.MustCompile(`\b(?:docs|deploy)/[\w/-]+\.md(?:#[\w-]+)?`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// TestLinks checks the links and anchors of all documents, and the documents that Go sources name.
func TestLinks(t *testing.T) {
	root := os.DirFS("..")
	read := func(file string) string {
		text, err := fs.ReadFile(root, file)
		if err != nil {
			t.Fatal(err)
		}
		return codeBlock.ReplaceAllString(string(text), "")
	}
	check := func(from, dir, target string) {
		name, anchor, _ := strings.Cut(target, "#")
		file := from
		if name != "" {
			file = path.Join(dir, name)
		}
		matches := func(h []string) bool {
			return anchor == strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-")
		}
		if _, err := fs.Stat(root, file); err != nil {
			t.Errorf("%s: %v", from, err)
		} else if anchor != "" && !slices.ContainsFunc(heading.FindAllStringSubmatch(read(file), -1), matches) {
			t.Errorf("%s: %s has no heading #%s", from, file, anchor)
		}
	}
	err := fs.WalkDir(root, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && file != "." &&
			(file[0] == '.' || file == "bin" || file == "dist" || strings.HasSuffix(file, "-out")):
			return fs.SkipDir
		case path.Ext(file) == ".md":
			for _, m := range link.FindAllStringSubmatch(read(file), -1) {
				check(file, path.Dir(file), m[1])
			}
		case path.Ext(file) == ".go":
			for _, target := range mention.FindAllString(read(file), -1) {
				check(file, ".", target)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
