package pgmanager_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestKeepsWAL checks that KeepsWAL decides from the primary's WAL files which WAL the primary can still send. It does
// not depend on any server log.
func TestKeepsWAL(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["wal_keep_size"] = "0" })
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	up := p.Upstream(s, pgtest.Epoch(1))
	expectRetained := func(what string, from fsm.LSN, want bool) {
		t.Helper()
		if got, err := pgmanager.KeepsWAL(s.Ctx(), s.Sessions, up, from); err != nil || got != want {
			t.Errorf("%s: %v, want %v: %v", what, got, want, err)
		}
	}
	before := p.Observe().CurrentLSN
	expectRetained("the current LSN", before, true)
	p.SQL("SELECT pg_switch_wal()")
	expectRetained("a segment that has not begun", p.Observe().CurrentLSN, true)
	expectRetained("an LSN that is not written yet", before+64<<20, true)
	_, err := pgmanager.KeepsWAL(p.Ctx(), p.Sessions, s.Upstream(p, pgtest.Epoch(1)), before)
	require.Error(t, err, "a standby has answered for the primary")
	s.Stop(3)
	p.Eventually("drops the slot", func(o pgmanager.Observation) bool {
		p.Slots.Drop(p.Ctx(), pgformat.SlotName(s.Member()))
		return o.Reachable && len(o.Slots) == 0
	})
	for range 4 {
		p.SQL("SELECT pg_logical_emit_message(false, 'x', 'x')")
		p.SQL("SELECT pg_switch_wal()")
		p.Must(p.Checkpointer.Run(p.Ctx()))
	}
	expectRetained("removed segments", before, false)
	expectRetained("the new current LSN", p.Observe().CurrentLSN, true)
}
