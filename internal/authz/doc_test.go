package authz_test

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/authz"
	_ "matriarch/internal/cli" // It imports every package that declares a call.
	"matriarch/transport/rpc"
)

var update = flag.Bool("update", false, "rewrite the generated part of docs/reference/permissions.md")

// TestManualShowsPermissionTable checks that the manual shows the current permission table and allow-lists.
func TestManualShowsPermissionTable(t *testing.T) {
	const (
		path  = "../../docs/reference/permissions.md"
		begin = "<!-- begin: written by 'go generate ./internal/authz' -->\n"
		end   = "<!-- end of the generated part -->\n"
	)
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	before, rest, _ := strings.Cut(string(page), begin)
	got, after, found := strings.Cut(rest, end)
	if !found {
		t.Fatalf("%s has no generated part", path)
	}
	want := renderTable("Calls", callRules()) + renderTable("Commands", authz.CommandRules()) + "\n### Allow-lists\n" +
		renderList("An operator may set these parameters, and a viewer sees their values:", authz.OperatorParameters) +
		renderList("A viewer also sees the values of these parameters:", authz.ViewerParameters) +
		renderList("An operator may create logical slots with these plugins:", authz.OperatorPlugins) + "\n"
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(before+begin+want+end+after), 0o644))
	} else if diff := cmp.Diff(got, want); diff != "" {
		t.Errorf("%s is out of date, run 'go generate ./internal/authz' (-file +code):\n%s", path, diff)
	}
}

func renderTable(title string, rules []rpc.Rule) string {
	var b strings.Builder
	fmt.Fprintf(&b, "\n### %s\n\n| name | request | viewer | operator | admin | database node | arbiter |\n", title)
	b.WriteString("|---|---|---|---|---|---|---|\n")
	for _, rule := range rules {
		fmt.Fprintf(&b, "| `%s` | %s |", rule.Name, rule.Purpose)
		for _, caller := range []rpc.Caller{rpc.Viewer, rpc.Operator, rpc.Admin, rpc.DatabaseNode, rpc.Arbiter} {
			switch {
			case rule.Allowed&caller != 0:
				b.WriteString(" yes |")
			case caller == rpc.Arbiter && rule.Allowed&rpc.LocalArbiter != 0:
				b.WriteString(" on itself |")
			default:
				b.WriteString(" |")
			}
		}
		b.WriteString("\n")
	}
	return b.String()
}

func renderList(introduction string, names []string) string {
	const maxColumns = 120
	lines := []string{"", introduction}
	for word := range strings.FieldsSeq("`" + strings.Join(names, "`, `") + "`.") {
		if last := &lines[len(lines)-1]; len(*last)+1+len(word) <= maxColumns {
			*last += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

// callRules returns the rules of all calls: first those that carry a command, then those for users, then the others.
func callRules() (rules []rpc.Rule) {
	methods := rpc.Methods()
	slices.SortFunc(methods, func(a, b *rpc.Method) int { return strings.Compare(a.Name, b.Name) })
	for _, carriesCommand := range []bool{true, false} {
		for _, isForUsers := range []bool{true, false} {
			for _, m := range methods {
				if (m.Command != nil) == carriesCommand && m.AllowsAdmin() == isForUsers {
					rules = append(rules, m.Rules...)
				}
			}
		}
	}
	return rules
}
