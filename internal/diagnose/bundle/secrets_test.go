package bundle

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/config"
)

// TestArgumentsOfEveryHookAreHidden fails if a hook is added to the configuration but not to hookCommands.
func TestArgumentsOfEveryHookAreHidden(t *testing.T) {
	cfg := config.Default()
	var fill func(v reflect.Value)
	fill = func(v reflect.Value) {
		switch v.Kind() {
		case reflect.Slice:
			v.Set(reflect.ValueOf([]string{"/bin/hook", "hunter22"}))
		case reflect.Struct:
			for _, field := range v.Fields() {
				fill(field)
			}
		}
	}
	fill(reflect.ValueOf(&cfg.Hooks).Elem())
	text, err := yaml.Marshal(redactConfig(cfg))
	require.NoError(t, err)
	require.NotContains(t, string(text), "hunter22")
	require.Contains(t, string(text), "/bin/hook")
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
		{"stderr", "FATAL:  timeline 5 is not a child of this server's history", "server's history"},
		{"stderr", "FATAL:  n'a pas pu ouvrir l'archive jusqu'à la fin", "jusqu'à la fin"},
		{"stderr", "DETAIL:  La commande d'archivage qui a échoué était : push SECRET", "archivage"},
		{"stderr", "STATEMENT:  ALTER ROLE a PASSWORD'SECRET'LOGIN", "PASSWORD"},
		{"stderr", "STATEMENT:  ALTER ROLE a PASSWORD's SECRET'", "PASSWORD"},
		{"stderr", "STATEMENT:  SELECT f(N'aSECRET')", "SELECT f("},
		{"stderr", "STATEMENT:  ALTER ROLE a PASSWORD E'aSECRET", "PASSWORD"},
		{"jsonlog", `{"message":"parameter \"app.api\" changed to \"SECRET\""}`, "app.api"},
		{"csvlog", stamp + `,"parameter ""app.api"" changed to ""SECRET""",,`, "app.api"},
		{"csvlog", stamp + ",\"statement: SELECT 'a\n" + stamp + " SECRET'\",,", "SELECT"},
	} {
		const next = stamp + " LOG:  checkpoint complete\n"
		got := redactServerLog(tc.entry+"\n"+next, tc.format, false)
		require.NotContains(t, got, "SECRET", tc.entry)
		require.Contains(t, got, tc.kept, tc.entry)
		require.True(t, strings.HasSuffix(got, "\n"+next), "%q: %+v", tc.entry, got)
	}
	for format, tail := range map[string]string{"stderr": "CRET\n\tSECRET'\n", "csvlog": "CRET\nSECRET'\",,\n"} {
		if got := redactServerLog(tail+stamp+" ok\n", format, true); got != stamp+" ok\n" {
			t.Errorf("the tail of %s became %q", format, got)
		}
	}
}

func TestHiddenValuesAreRemovedOnlyFromFreeText(t *testing.T) {
	cfg := config.Default()
	cfg.Node.Arbiter = true // An arbiter has no PostgreSQL files to read.
	cfg.Hooks.OnRoleChange = []string{"/bin/hook", "primary", "node-two", "-pS3cret99"}
	cfg.PostgreSQL.Parameters = map[string]string{
		"cron.database_name": "postgres", "app.database": "orders", "app.limit": "100000",
		"archive_command": "sshpass -p correcthorse scp %p host:",
	}
	state := &fsm.State{Nodes: map[fsm.NodeID]fsm.Node{"2": {Name: "node-two"}}}
	state.Cluster.Settings.Databases = []string{"orders"}
	r := NewRedactor(Secrets{credentials: []string{"hunter22"}, fragments: hostFragments(cfg)}, state)
	const names = "postgres primary node-two orders"
	for _, tc := range []struct{ name, text, want string }{
		{"logs/journal.txt", names, names},
		{"nodes/a/logs/postgresql.log", "correcthorse S3cret99 100000", "[removed] [removed] [removed]"},
		{"errors.txt", "correcthorse hunter22", "[removed] [removed]"},
		{"cluster/state.json", `{"lag":100000,"note":"hunter22"}`, `{"lag":100000,"note":"[removed]"}`},
	} {
		if got := r.Clean(tc.name, tc.text); got != tc.want {
			t.Errorf("%s: %q became %q", tc.name, tc.text, got)
		}
	}
}

func TestSettingsThatSupportNeedsAreShown(t *testing.T) {
	for _, tc := range []struct {
		name, vartype string
		shown         bool
	}{
		{"fsync", "bool", true},
		{"port", "integer", true},
		{"wal_level", "enum", true},
		{"data_directory", "string", true},
		{"primary_conninfo", "string", false},
		{"archive_command", "string", false},
		{"app.key", "string", false},
	} {
		if got := isSettingShown(tc.name, tc.vartype); got != tc.shown {
			t.Errorf("%s is shown: %v", tc.name, got)
		}
	}
}
