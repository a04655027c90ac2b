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

func TestHasNoPlaceForShards(t *testing.T) {
	want := Wanted{Primaries: map[fsm.GroupID]Primary{0: {}}}
	require.False(t, HasNoPlaceForShards(want, Actual{}), "the coordinator did not answer")
	coordinator := Actual{Rows: []Row{{Role: RolePrimary}}}
	require.True(t, HasNoPlaceForShards(want, coordinator))
	want.Primaries[1] = Primary{}
	require.False(t, HasNoPlaceForShards(want, coordinator), "a worker is about to be registered")
	want.Retired = []fsm.GroupID{1}
	require.True(t, HasNoPlaceForShards(want, coordinator))
	coordinator.Rows[0].TakesShards = true
	require.False(t, HasNoPlaceForShards(want, coordinator))
}
