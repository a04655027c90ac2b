package decide

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestOnlyRuleTablesNameRuleIDs keeps code from depending on a rule's id. Such code should use the rule's class.
func TestOnlyRuleTablesNameRuleIDs(t *testing.T) {
	ruleID := regexp.MustCompile(`\b[CRS][0-9]{3}\b|^"[ABFW][0-9]{2}"$`)
	exempt := regexp.MustCompile(`^(\..+|test|fsm/decide|.*/\w+test)$`) // Fixtures may display ids.
	module, files := os.DirFS("../.."), 0
	err := fs.WalkDir(module, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && exempt.MatchString(path):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		source, err := fs.ReadFile(module, path)
		file := token.NewFileSet().AddFile(path, -1, len(source))
		var s scanner.Scanner
		s.Init(file, source, nil, 0)
		for pos, kind, text := s.Scan(); kind != token.EOF; pos, kind, text = s.Scan() {
			if kind == token.STRING && ruleID.MatchString(text) {
				t.Errorf("%s names the rule %s", file.Position(pos), ruleID.FindString(text))
			}
		}
		files++
		return err
	})
	if err != nil || files == 0 {
		t.Fatalf("read %d files: %v", files, err)
	}
}
