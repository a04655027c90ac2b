package cli

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestWording keeps terms out of messages that a reader of PostgreSQL's manual would not know.
func TestWording(t *testing.T) {
	jargon := regexp.MustCompile(`(?i)\b(formations?|in good order|mend(s|ed|ing)?|sick(ness)?|ailing|stray|(its|their) words?|taken in|` +
		`whoever|nobody|somebody|people|copy of the past|anew|may enter|(primary|writes) no more|made known|folders?)\b`)
	root := os.DirFS("../..")
	check := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		src, err := fs.ReadFile(root, path)
		if err != nil {
			return err
		}
		file := token.NewFileSet().AddFile(path, -1, len(src))
		var s scanner.Scanner
		s.Init(file, src, nil, 0)
		for pos, tok, text := s.Scan(); tok != token.EOF; pos, tok, text = s.Scan() {
			message := tok == token.STRING && strings.Contains(text, " ") && !strings.HasPrefix(text, "`json:")
			if !message {
				continue
			}
			if found := jargon.FindString(text); found != "" {
				t.Errorf("%s: replace %q with the usual term in %s", file.Position(pos), found, text)
			}
		}
		return nil
	}
	for _, dir := range []string{"citus", "cmd", "consensus", "fsm", "internal", "pgmanager", "transport"} {
		if err := fs.WalkDir(root, dir, check); err != nil {
			t.Fatal(err)
		}
	}
}
