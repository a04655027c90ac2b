package decide

import (
	"fmt"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestOnlyRuleTablesNameRuleIDs keeps code from depending on a rule's id. Such code should use the rule's class.
func TestOnlyRuleTablesNameRuleIDs(t *testing.T) {
	ruleID := regexp.MustCompile(`\b[CRS][0-9]{3}\b|^"[ABFQW][0-9]{2}"$`)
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
	require.NoError(t, err)
	require.NotZero(t, files)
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
		t.Error("the last node rule does not always match")
	}
	for _, r := range FailsafeRules {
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
		t.Error("the last cluster rule does not always match")
	}
}

func TestEventRulesExist(t *testing.T) {
	for kind, id := range eventRules {
		if !strings.Contains(rulesMarkdown(), "| "+id+" |") {
			t.Errorf("the event %s refers to the unknown rule %s", kind, id)
		}
	}
}

func TestRulesAreDocumented(t *testing.T) {
	path := filepath.Join("..", "..", "docs", "internals", "rules.md")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(rulesMarkdown()), 0o644))
	}
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	if d := cmp.Diff(string(b), rulesMarkdown()); d != "" {
		t.Errorf("run `go test ./fsm/decide -update`:\n%s", d)
	}
}

// rulesMarkdown renders the rule tables in their order of evaluation. Its output is docs/internals/rules.md.
func rulesMarkdown() string {
	var b strings.Builder
	b.WriteString("# Rules\n\nGenerated from fsm/decide by `go test ./fsm/decide -update`. In each table, the first " +
		"matching rule\napplies. `matriarch explain` shows the rules that apply now.\n")
	b.WriteString("\n## What an agent does with its PostgreSQL\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range NodeRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## What the Raft leader does for a group\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range ClusterRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## Whether a primary answers queries\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range ReadLeaseRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## Whether a primary uses failsafe mode\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range FailsafeRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## Whether a member promises to remain a standby\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range PledgeRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## A WAL file that PostgreSQL wants to archive\n\n| id | rule | why | answer " +
		"|\n|---|---|---|---|\n")
	for _, r := range ArchiveRules {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.ID, r.Name, r.Why, r.Action)
	}
	b.WriteString("\n## The source of a clone\n\n| id | rule | why | source |\n|---|---|---|---|\n")
	for _, r := range SourceRules {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.ID, r.Name, r.Why, r.Action)
	}
	return b.String()
}

// isWorded reports whether a reason has a sentence without an error of formatting.
func isWorded(r fsm.Reason) bool {
	return !strings.Contains(r.String(), "unknown to this version") && !strings.Contains(r.String(), "%!")
}
