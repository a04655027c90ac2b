package citus_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestRefusedMovesChangeNothing checks a drain and a rebalance that only the second database refuses.
func TestRefusedMovesChangeNothing(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	coordinator, adm, ctx := f.Servers[0], &f.Pool.Admin, t.Context()
	if !coordinator.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in moves tables without a key")
	}
	f.ExtraDatabases = []string{"second"}
	f.ReconcileUntilSynced()
	f.CreateItems(1)
	coordinator.Exec("second", "CREATE TABLE nokey (a int)", "SELECT create_distributed_table('nokey', 'a')")
	auto := citus.RebalanceOptions{}
	_, drainErr := adm.Drain(ctx, f.Term, f.Wants()[1], 2, auto)
	for _, err := range []error{adm.CheckDrain(ctx, f.Wants(), 2, auto), drainErr} {
		if text := fmt.Sprint(err); !strings.Contains(text, "database second") || !strings.Contains(text, "--mode") {
			t.Errorf("error %v, want the database and --mode", err)
		}
	}
	require.NoError(t, adm.CheckDrain(ctx, f.Wants(), 2, citus.RebalanceOptions{Mode: "block_writes"}))
	for _, w := range f.Wants() {
		for g, s := range f.Servers {
			var changes int
			s.Get(w.Database, &changes, `SELECT (SELECT count(*) FROM pg_dist_background_job) +
				(SELECT count(*) FROM pg_dist_node WHERE groupid = 2 AND NOT shouldhaveshards)`)
			if changes != 0 {
				t.Errorf("database %s of group %d has changed", w.Database, g)
			}
		}
	}
	coordinator.Exec("second", `SELECT citus_set_node_property(nodename, nodeport, 'shouldhaveshards', false)
		FROM pg_dist_node WHERE groupid = 2`)
	if err := adm.CheckRebalance(ctx, f.Wants(), auto); !strings.Contains(fmt.Sprint(err), "--mode") {
		t.Errorf("rebalance: error %v, want --mode", err)
	}
}

// TestChecksWaitForMetadataSync checks that a request is not refused while Citus is syncing the metadata.
func TestChecksWaitForMetadataSync(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.ReconcileUntilSynced()
	coordinator, wants := f.Servers[0], f.Wants()
	const setSynced = "UPDATE pg_dist_node SET metadatasynced = %t WHERE groupid = 1"
	coordinator.Exec(wants[0].Database, fmt.Sprintf(setSynced, false))
	result := make(chan error, 1)
	go func() { result <- f.Pool.Admin.CheckUndrain(t.Context(), wants, 1) }()
	coordinator.Exec(wants[0].Database, "SELECT pg_sleep(2)", fmt.Sprintf(setSynced, true)) // This is a slow sync.
	require.NoError(t, <-result)
}
