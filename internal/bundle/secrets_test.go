package bundle

import (
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"matriarch/internal/config"
)

// The test fails when a hook is added that hookCommands does not list.
func TestArgumentsOfEveryHookAreHidden(t *testing.T) {
	cfg := config.Default()
	var fill func(v reflect.Value)
	fill = func(v reflect.Value) {
		switch v.Kind() {
		case reflect.Slice:
			v.Set(reflect.ValueOf([]string{"/bin/hook", "hunter22"}))
		case reflect.Struct:
			for i := range v.NumField() {
				fill(v.Field(i))
			}
		}
	}
	fill(reflect.ValueOf(&cfg.Hooks).Elem())
	text, err := yaml.Marshal(redactConfig(cfg))
	if err != nil || strings.Contains(string(text), "hunter22") || !strings.Contains(string(text), "/bin/hook") {
		t.Errorf("%v\n%s", err, text)
	}
	if cfg.Hooks.PrePromote[1] != "hunter22" {
		t.Error("the agent's own configuration was changed")
	}
}

func TestServerLogHasNoQuotedValues(t *testing.T) {
	const stamp = "2026-01-01 10:00:00.000 UTC"
	for _, tc := range []struct{ format, entry, kept string }{
		{"stderr", "LOG:  statement: SELECT dblink_connect('a',\n\t'pw' || 'SECRET')", "SELECT dblink_connect("},
		{"stderr", "STATEMENT:  ALTER ROLE a PASSWORD $x$SECRET$x$", "ALTER ROLE a PASSWORD"},
		{"stderr", "STATEMENT:  SELECT 1,\n\tset_config(U&'a.b', E'SECRET', false)", "set_config("},
		{"stderr", "DETAIL:  parameters: $1 = 'SECRET'", "parameters: $1"},
		{"stderr", `LOG:  parameter "app.api" changed to "SECRET"`, `"app.api" changed to`},
		{"stderr", `LOG:  parameter "work_mem" changed to "8MB"`, `changed to "8MB"`},
		{"stderr", `LOG:  invalid value for parameter "app.api": "SECRET"`, `"app.api"`},
		{"stderr", "DETAIL:  The failed archive command was: sshpass -p SECRET scp", "archive command was"},
		{"stderr", "DETAIL:  No.\n\tConnection matched pg_hba.conf line 9: \"host radius x=SECRET\"", "line 9"},
		{"jsonlog", `{"message":"parameter \"app.api\" changed to \"SECRET\""}`, "app.api"},
		{"csvlog", stamp + `,"parameter ""app.api"" changed to ""SECRET""",,`, "app.api"},
		{"csvlog", stamp + ",\"statement: SELECT 'a\n" + stamp + " SECRET'\",,", "SELECT"},
	} {
		const next = stamp + " LOG:  checkpoint complete\n"
		got := redactServerLog(tc.entry+"\n"+next, tc.format, false)
		if strings.Contains(got, "SECRET") || !strings.Contains(got, tc.kept) || !strings.HasSuffix(got, "\n"+next) {
			t.Errorf("%q became %q", tc.entry, got)
		}
	}
	for format, tail := range map[string]string{"stderr": "CRET\n\tSECRET'\n", "csvlog": "CRET\nSECRET'\",,\n"} {
		if got := redactServerLog(tail+stamp+" ok\n", format, true); got != stamp+" ok\n" {
			t.Errorf("the tail of %s became %q", format, got)
		}
	}
}
