package pgadapter

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/test/harness/pgtest"
)

func TestTrimRemovesOnlyArchivedWALOfAbsentMembers(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("SELECT pg_create_physical_replication_slot('" + pgformat.RetentionSlot + "', true)")
	var names []string
	for i := range 5 {
		if i == 3 {
			p.SQL("SELECT pg_create_physical_replication_slot('consumer', true)")
		}
		p.SQL("SELECT pg_logical_emit_message(true, 'test', 'test')")
		names = append(names, pgtest.Value[string](p, "SELECT pg_walfile_name(pg_switch_wal())"))
		p.SQL("CHECKPOINT")
	}
	status := func(name string) string { return p.Host.WALPath(pgwal.StatusDir, name+pgwal.DoneSuffix) }
	p.Eventually("has archived", func(pgmanager.Observation) bool { return p.Host.Exists(status(names[4])) })
	p.Must(os.Remove(status(names[0])))
	trimmer := &walTrimmer{pg: p.Instance, log: p.Host.Log}
	listLeft := func(free int64) (left []string) {
		require.NoError(t, trimmer.trim(p.Ctx(), pgwal.Space{Free: free, Size: 1 << 40}))
		for _, name := range names {
			if p.Host.Exists(p.Host.WALPath(name)) {
				left = append(left, name)
			}
		}
		return left
	}
	require.Equal(t, names, listLeft(1<<30), "the disk has more space left than the WAL takes")
	require.Equal(t, []string{names[0], names[2], names[3], names[4]}, listLeft(minFreeSpace-1), "the oldest first")
	require.Equal(t, []string{names[0], names[3], names[4]}, listLeft(0), "the archive and a consumer need these")
}
