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

func TestTablesAreWellFormed(t *testing.T) {
	last := ""
	for _, r := range NodeRules {
		if r.ID <= last || r.Name == "" {
			t.Errorf("node rule %s after %s", r.ID, last)
		}
		last = r.ID
	}
	if !NodeRules[len(NodeRules)-1].When(Facts{}) {
		t.Error("the last node rule does not always hold")
	}
	for _, r := range HoldRules {
		if r.ID <= last && last[0] == 'F' || r.Name == "" {
			t.Errorf("rule %s after %s", r.ID, last)
		}
		last = r.ID
	}
	for _, r := range PledgeRules {
		if r.ID <= last || r.Name == "" {
			t.Errorf("rule %s after %s", r.ID, last)
		}
		last = r.ID
	}
	last = ""
	for _, r := range ArchiveRules {
		if r.ID <= last || r.Name == "" {
			t.Errorf("rule %s after %s", r.ID, last)
		}
		last = r.ID
	}
	last = ""
	for _, r := range ClusterRules {
		if r.ID <= last || r.Name == "" {
			t.Errorf("cluster rule %s after %s", r.ID, last)
		}
		last = r.ID
	}
	if !ClusterRules[len(ClusterRules)-1].When(GroupFacts{}) {
		t.Error("the last cluster rule does not always hold")
	}
}

func TestEventRulesExist(t *testing.T) {
	for kind, id := range eventRules {
		if !strings.Contains(Markdown(), "| "+id+" |") {
			t.Errorf("the event %s refers to the unknown rule %s", kind, id)
		}
	}
}
