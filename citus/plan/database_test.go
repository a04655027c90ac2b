package plan

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestCompareDatabasesIgnoresTheSpellingOfLocales(t *testing.T) {
	want := Wanted{Primaries: map[fsm.GroupID]Primary{0: {}, 1: {}, 2: {}, 3: {}}}
	rows := []Row{{Group: 1, Role: RolePrimary}, {Group: 2, Role: RolePrimary}} // Group 3 is not registered.
	actual := map[fsm.GroupID]Actual{}
	for g, name := range []string{"en_US.UTF-8", "en_US.utf8", "C", "C"} {
		database := Database{Locale: map[string]string{"lc_collate": name}}
		actual[fsm.GroupID(g)] = Actual{Extension: "13.2-1", Rows: rows, Database: database}
	}
	require.Equal(t, []Finding{LocaleDiffers.With(2)}, CompareDatabases(want, actual))
}
