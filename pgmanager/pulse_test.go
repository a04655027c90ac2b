package pgmanager_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

func TestObserveChangesMissesNoChange(t *testing.T) {
	p := pgtest.Primary(t)
	p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	observeAtRest := func() pgmanager.Observation {
		t.Helper()
		var o pgmanager.Observation
		p.Eventually("only the pulse is read", func(pgmanager.Observation) bool {
			o = p.Monitor.ObserveChanges(p.Ctx())
			return pgtest.Value[int](p, "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^SELECT concat_ws'") > 0
		})
		return o
	}
	before := observeAtRest()
	p.SQL("SELECT pg_create_physical_replication_slot('extra')") // This writes no WAL.
	require.Len(t, p.Monitor.ObserveChanges(p.Ctx()).Slots, len(before.Slots)+1)

	before = observeAtRest()
	p.SQL("CREATE TABLE public.t ()")
	require.Greater(t, p.Monitor.ObserveChanges(p.Ctx()).InsertLSN, before.InsertLSN)
}
