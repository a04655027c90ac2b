package wording

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/fsm"
)

// TestDecisionFormatsMatchTheirUses checks that every call of decide.because names an existing message format and
// passes the right number of arguments, and that every format is used.
func TestDecisionFormatsMatchTheirUses(t *testing.T) {
	paths, err := filepath.Glob("../../fsm/decide/*.go")
	if err != nil {
		t.Fatal(err)
	}
	files, used := token.NewFileSet(), map[fsm.ReasonCode]bool{}
	for _, path := range paths {
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok {
				continue
			}
			if name, ok := call.Fun.(*ast.Ident); !ok || name.Name != "because" {
				continue
			}
			literal, ok := call.Args[0].(*ast.BasicLit)
			if !ok {
				t.Fatalf("%s: the code is not a literal", files.Position(call.Pos()))
			}
			code := fsm.ReasonCode(strings.Trim(literal.Value, `"`))
			used[code] = true
			if format := decisionFormats[code]; format == "" || strings.Count(format, "%s") != len(call.Args)-1 {
				t.Errorf("%s: %d arguments for %s: %q", files.Position(call.Pos()), len(call.Args)-1, code, format)
			}
		}
	}
	for code, format := range decisionFormats {
		_, isCondition := parsedConditions()[fsm.ConditionCode(code)]
		switch {
		case !used[code]:
			t.Errorf("%s is not used", code)
		case isCondition || reasonFormats[code] != "":
			t.Errorf("%s is also the code of a condition or of a stored reason", code)
		case strings.Count(format, "%") != strings.Count(format, "%s"):
			t.Errorf("%s has a format directive other than %%s: %q", code, format)
		}
	}
}
