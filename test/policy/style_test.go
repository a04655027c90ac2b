package policy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNoStatementHidesInHeader(t *testing.T) {
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && path != "." && strings.HasPrefix(entry.Name(), ".") {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}
		source, err := fs.ReadFile(root, path)
		if err != nil {
			return err
		}
		for _, position := range findHiddenStatements(t, path, string(source)) {
			t.Errorf("%s: move the statement in this header to a line of its own", position)
		}
		return nil
	})
	require.NoError(t, err)
}

func TestFindHiddenStatements(t *testing.T) {
	for code, want := range map[string]int{
		"if x := f(); x {}":                    0,
		"if _, err = f(); err != nil {}":       0,
		"switch x := f(); x.(type) {}":         0,
		"if f(); x {}":                         1,
		"if x {} else if n++; n > 1 {}":        1,
		"if s.x, err = f(); err != nil {}":     1,
		"if err = f(); x {}":                   1,
		"switch x = f(); {}":                   1,
		"switch m[k] = f(); y := x.(type) { }": 1,
	} {
		require.Len(t, findHiddenStatements(t, "p.go", "package p; func _() {"+code+"}"), want, code)
	}
}

// findHiddenStatements returns the position of each if or switch whose header has a statement that is neither a
// declaration nor part of an error check.
func findHiddenStatements(t *testing.T, path, source string) (found []token.Position) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	require.NoError(t, err)
	for node := range ast.Preorder(file) {
		isHiding := false
		switch s := node.(type) {
		case *ast.IfStmt:
			isHiding = !isEmptyOrDeclaration(s.Init) && !isErrorCheck(s)
		case *ast.SwitchStmt:
			isHiding = !isEmptyOrDeclaration(s.Init)
		case *ast.TypeSwitchStmt:
			isHiding = !isEmptyOrDeclaration(s.Init)
		}
		if isHiding {
			found = append(found, files.Position(node.Pos()))
		}
	}
	return found
}

func isEmptyOrDeclaration(s ast.Stmt) bool {
	assignment, ok := s.(*ast.AssignStmt)
	return s == nil || ok && assignment.Tok == token.DEFINE
}

// isErrorCheck reports whether s assigns only to err, and has the condition err != nil.
func isErrorCheck(s *ast.IfStmt) bool {
	assignment, ok := s.Init.(*ast.AssignStmt)
	if !ok {
		return false
	}
	for _, target := range assignment.Lhs {
		if name := types.ExprString(target); name != "err" && name != "_" {
			return false
		}
	}
	return types.ExprString(s.Cond) == "err != nil"
}
