package container

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/node/container/declaration"
	"matriarch/internal/util/errlist"
)

func must(t *testing.T, err error) {
	t.Helper()
	require.NoError(t, err)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(t, os.WriteFile(path, []byte(text), 0o600))
}

func TestParseEnvironment(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, CreateSecrets("."))
	writeFile(t, "blank", "\n")
	writeFile(t, "peers", "a.svc\nb.svc\n")
	parse := func(more string) (Environment, error) {
		var environ []string
		for entry := range strings.FieldsSeq("PEERS=a.svc,b.svc CLUSTER_SECRET_FILE=cluster-secret " + more) {
			environ = append(environ, variablePrefix+entry)
		}
		return ParseEnvironment(environ, "b.local")
	}
	const app = "APP_USER=shop APP_PASSWORD_FILE=app-password "
	const both = app + "MIGRATION_USER=m MIGRATION_PASSWORD_FILE=migration-password "
	e, err := parse(both + "PEERS= PEERS_FILE=peers GROUP=2 ZONE=" + strings.Repeat("z", 200))
	require.NoError(t, err)
	require.Equal(t, "b.svc", e.Host)
	require.EqualValues(t, 2, e.Group)
	require.Len(t, e.App.Password, 26)
	require.Len(t, e.Zone, 63)
	for variables, want := range map[string]string{
		"PEERS=":                           "PEERS: is not set",
		"PEERS=a,bb":                       "does not list this node",
		"PEERS=a:7400,b":                   "without a port",
		"PEERS=10.0.0.1,b":                 "not a DNS name",
		"PEERS=b.x,b.y":                    "listed twice",
		"PEERS_FILE=peers":                 "together with",
		"CLUSTER_SECRET_FILE=":             "is not set",
		"CLUSTER_SECRET_FILE=blank":        "is empty",
		"CLUSTER_SECRET_FILE=/dev/zero":    "not a file",
		"CLUSTER_SECRET_FILE=app-password": "at least 32",
		"NAME=B":                           "NAME",
		"GROUP=-1":                         "GROUP",
		"GROUP=1 NAME=a":                   "first of the peers",
		"GROUP=1 CITUS=false":              "without Citus",
		"CITUS=yes":                        "true, false",
		"DECLARATION_FILE=blank":           "is empty",
		"DATABASE=a\x1bb":                  "control characters",
		"DATABASE=template0":               "reserved",
		"STOP_WAIT=90":                     "not a duration",
		"GRUOP=1":                          "unknown variable",

		app: "set it and MATRIARCH_MIGRATION_PASSWORD_FILE",
		both + "MIGRATION_USER= MIGRATION_PASSWORD_FILE=": conversionSection,
		both + "APP_PASSWORD_FILE=":                       "APP_PASSWORD_FILE: is not set",
		both + "APP_USER=postgres":                        "reserved",
		both + "APP_PASSWORD_FILE=peers":                  "one line",

		"MIGRATION_USER=m MIGRATION_PASSWORD_FILE=migration-password": "needs MATRIARCH_APP_USER",
		app + "MIGRATION_USER=m":                                               "is not set",
		app + "MIGRATION_USER=m MIGRATION_PASSWORD_FILE=blank":                 "is empty",
		app + "MIGRATION_USER=shop MIGRATION_PASSWORD_FILE=migration-password": "must differ",
	} {
		if _, err := parse(variables); !strings.Contains(fmt.Sprint(err), want) || errlist.Split(err) != nil {
			t.Errorf("%s: got %v, want one error with %q", variables, err, want)
		}
	}
	must(t, CreateSecrets("."))
	if again, _ := parse(both); again.App.Password != e.App.Password {
		t.Error("CreateSecrets has replaced an existing secret")
	}
}

func TestSecretsWithoutMigrationPassword(t *testing.T) {
	t.Chdir(t.TempDir())
	environ := []string{
		"MATRIARCH_PEERS=a", "MATRIARCH_CLUSTER_SECRET_FILE=cluster-secret",
		"MATRIARCH_APP_USER=app", "MATRIARCH_APP_PASSWORD_FILE=app-password",
		"MATRIARCH_MIGRATION_USER=migrator", "MATRIARCH_MIGRATION_PASSWORD_FILE=migration-password",
	}
	must(t, CreateSecrets("."))
	before, err := ParseEnvironment(environ, "a")
	require.NoError(t, err)
	require.Equal(t, declaration.Roles{AppUser: "app", MigrationUser: "migrator"}, before.roles())
	clusterSecret, err := os.ReadFile("cluster-secret")
	require.NoError(t, err)

	must(t, os.Remove("migration-password"))
	_, err = ParseEnvironment(environ, "a")
	require.ErrorContains(t, err, "MATRIARCH_MIGRATION_PASSWORD_FILE")

	must(t, CreateSecrets("."))
	after, err := ParseEnvironment(environ, "a")
	require.NoError(t, err)
	require.Equal(t, before.App, after.App)
	require.NotEqual(t, before.digestFiles(), after.digestFiles())
	kept, err := os.ReadFile("cluster-secret")
	require.NoError(t, err)
	require.Equal(t, clusterSecret, kept)
}

func TestTwoRolesWithCitusNeedPostgreSQL15(t *testing.T) {
	env := Environment{App: Login{Name: "app"}, Migration: Login{Name: "migrator"}, UsesCitus: true}
	require.NoError(t, checkRolesOfNewCluster(env, 15))
	require.ErrorContains(t, checkRolesOfNewCluster(env, 14), "PostgreSQL 15 or later")
}
