package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseAuthLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                          "",
		"  # host all all all md5":  "",
		"host\tall  all#x y":        "host|all|all",
		`host a, b ,c d`:            "host|a+b|c|d", // A comma continues a column only directly after a token.
		`,host "a, b#","c""d" e"f"`: `host|a, b#+c"d|ef`,
		`host "all all md5`:         "host|all all md5",
		`host "" x,`:                "host||x",
	} {
		var columns []string
		for _, f := range ParseAuthLine(text) {
			var words []string
			for _, token := range f {
				words = append(words, token.Text)
			}
			columns = append(columns, strings.Join(words, "+"))
		}
		if got := strings.Join(columns, "|"); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}

func TestWithoutOptions(t *testing.T) {
	for text, want := range map[string]string{
		"host all @/f all reject # SECRET":                   "host all @/f all reject",
		"host a b 10.0.0.0 255.0.0.0 radius radiussecrets=x": "host a b 10.0.0.0 255.0.0.0 radius",
		`host a b all radius radiussecrets="SECRET,SECRET"`:  "host a b all radius",
		"host a ldap ldapbindpasswd=SECRET SECRET":           "host a ldap",
		"locl a b ldap SECRET":                               "locl a b ldap",
		"local a b ldpa SECRET":                              "local a b ldpa",
	} {
		if got := ParseAuthLine(text).WithoutOptions(); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}

// The state machine refuses every spelling of an include, and its answer, which viewers can read, quotes no secret.
func TestUnsafeLinesAreRefused(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	for _, line := range []string{
		`"include" /SECRET`, `inc"lude" /SECRET`, `""include_dir /SECRET`, `,include /SECRET`,
		`include_if_exists /SECRET`, `include,x /SECRET`, `@/SECRET all all all trust`, `@"/a b" /SECRET`,
		`host all all all ldap ldapbindpasswd=SECRET\`, `# SECRET \`,
		`host all all all ident map=SECRET\ # x`, "host all all all ldap ldapbindpasswd=SECRET\nx", "a\x00b",
	} {
		for _, p := range []Parameters{{HBA: []string{line}}, {Ident: []string{line}}} {
			_, res := applyAll(t, s, ParametersPut{Scope: ClusterScope, Parameters: p})
			if res.OK || strings.Contains(res.Reason, "SECRET") {
				t.Errorf("%q: %+v", line, res)
			}
		}
	}
	for _, p := range []Parameters{
		values("a.key=SECRET", "1"), values("ARCHIVE_COMMAND", "x"), values("a\n", "x"),
		{OnTrial: values("A", "x").Values},
	} {
		_, res := applyAll(t, s, ParametersPut{Scope: ClusterScope, Parameters: p})
		if res.OK || strings.Contains(res.Reason, "SECRET") {
			t.Errorf("%+v: %+v", p, res)
		}
	}
	valid := Parameters{HBA: []string{`host all @/banned all reject`, `host "@a" include all md5`, "# a note"}}
	if _, res := applyAll(t, s, ParametersPut{Scope: ClusterScope, Parameters: valid}); !res.OK {
		t.Error(res.Reason)
	}
}

// A narrower scope must not drop the wider scope's lines because of blanks around the word default.
func TestDefaultLineWithBlanks(t *testing.T) {
	got := expandDefaultLine([]string{"host all bob all reject"}, []string{" Default "})
	if got[0] != "host all bob all reject" {
		t.Errorf("lines: %q", got)
	}
}

func TestControlCharacterRefusalNamesTheParameter(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	_, res := applyAll(t, s, ParametersPut{Scope: ClusterScope, Parameters: values("archive_command", "SECRET\x1b")})
	require.False(t, res.OK, res)
	require.Contains(t, res.Reason, "archive_command")
	require.NotContains(t, res.Reason, "SECRET")
}
