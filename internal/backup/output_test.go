package backup

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"matriarch/fsm"
)

// toolThatPrints returns a tool of the given kind whose every call prints the same output.
func toolThatPrints(t *testing.T, kind, output string) Tool {
	t.Helper()
	tool, err := New(kind, Server{Name: "group"}, answer(output))
	if err != nil {
		t.Fatal(err)
	}
	return tool
}

const (
	scriptListing     = `{"label":%q,"start":"0/1","stop":"0/2","failed":%q}` + "\n"
	pgBackRestListing = `[{"repo":[{"key":1}],"db":[{"id":1,"repo-key":1}],"backup":[{"label":%q,` +
		`"database":{"id":1,"repo-key":1},"archive":{"start":"00000001"},"lsn":{"start":"0/1","stop":"0/2"}}]}]`
)

func TestHostileLabelsAreRefused(t *testing.T) {
	for label, valid := range map[string]bool{
		"20261221-015829F_20261222-015829I": true, "base_000000010000000000000002": true, "2026-12-21T01:58:29Z": true,
		"../../other/backups/1": false, "..": false, "--config=/tmp/x": false, "a; rm -rf ~": false, "$(id)": false,
		"a\nb": false, strings.Repeat("a", 129): false,
	} {
		for kind, output := range map[string]string{
			"/backup.sh": fmt.Sprintf(scriptListing, label, ""), fsm.PgBackRest: fmt.Sprintf(pgBackRestListing, label),
		} {
			got, err := toolThatPrints(t, kind, output).List(t.Context())
			if (err == nil) != valid || (len(got) == 1) != valid {
				t.Errorf("%s lists %q: %d backups, %v", kind, label, len(got), err)
			}
		}
	}
}

func TestListingIsBounded(t *testing.T) {
	long := fmt.Sprintf(scriptListing, "a", strings.Repeat("x\n", 1<<20))
	got, err := toolThatPrints(t, "/backup.sh", long).List(t.Context())
	if err != nil || len(got[0].Failed) > 1000 || strings.Contains(got[0].Failed, "\n") {
		t.Errorf("a long message is kept: %v", err)
	}
	many := strings.Repeat(fmt.Sprintf(scriptListing, "a", ""), 20001)
	if got, err := toolThatPrints(t, "/backup.sh", many).List(t.Context()); err == nil {
		t.Errorf("%d backups are accepted", len(got))
	}
}

func TestOnlySegmentsAreListed(t *testing.T) {
	const name = "000000010000000000000002"
	tool := toolThatPrints(t, "/backup.sh", "../../pgdata/global/pg_control\n--help\n"+name+"\n"+name+"/..\n")
	if got, err := tool.Segments(t.Context()); err != nil || !slices.Equal(got, []string{name}) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestHostileTablespacesAreRefused(t *testing.T) {
	for tablespace, valid := range map[string]bool{
		`"oid":16384,"destination":"/srv/a b"`: true, `"oid":-1.5,"destination":"/srv/a"`: false,
		`"oid":16384,"destination":"../a"`: false, `"oid":16384,"destination":"/srv/a\n16385=/srv/b"`: false,
		`"destination":"/srv/a"`: false,
	} {
		tool := toolThatPrints(t, fsm.PgBackRest, `[{"backup":[{"tablespace":[{`+tablespace+`}]}]}]`)
		if got, err := tool.Tablespaces(t.Context(), "a"); (err == nil) != valid {
			t.Errorf("%s: %q, %v", tablespace, got, err)
		}
	}
}
