package pgwal_test

import (
	"bytes"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

// TestCompleteFirstSegment gives a stopped standby the beginning of a new timeline's first segment, as a stream leaves
// it if the primary is lost.
func TestCompleteFirstSegment(t *testing.T) {
	const segmentSize = 16 << 20
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("CREATE TABLE public.t AS SELECT generate_series(1, 50000) AS n")
	sent := p.Observe().Position
	s.Eventually("has replayed the table", func(o pgmanager.Observation) bool { return o.ReplayLSN >= sent })
	s.Stop(syscall.SIGQUIT)
	p.Stop(syscall.SIGQUIT) // A clean shutdown would switch to a new segment.
	p.Start()
	p.Promote()
	tl, parent, fork := p.PromotionPoint()
	p.Stop(syscall.SIGQUIT)
	p.Must(p.WAL.CopyHistory(tl, s.Host.WALPath(pgformat.HistoryName(tl))))

	whole, err := os.ReadFile(segmentPath(p, tl, fork))
	p.Must(err)
	atFork := int(fork % segmentSize)
	cut := func(size int) []byte { return slices.Concat(whole[:size], make([]byte, segmentSize-size)) }
	recycled := slices.Concat(whole[:8192], whole[:atFork-8192], cut(0)[atFork:]) // Its pages have other addresses.
	holed := slices.Concat(whole[:8192], make([]byte, 8192), cut(atFork)[2*8192:])
	for name, c := range map[string]struct{ parent, received, want []byte }{
		"nothing is received":     {cut(atFork), cut(0), cut(atFork)},
		"half is received":        {cut(atFork), cut(atFork / 2), cut(atFork)},
		"the last record is torn": {cut(atFork), cut(atFork - 100), cut(atFork)},
		"the file is recycled":    {cut(atFork), recycled, cut(atFork)},
		"a power cut left a hole": {cut(atFork), holed, cut(atFork)},
		"the timeline has begun":  {cut(atFork), whole, whole},
		"the parent is short":     {cut(atFork / 2), whole, whole},
		"both are short":          {cut(atFork - 100), cut(atFork / 2), cut(atFork / 2)},
	} {
		s.Must(s.Host.ReplaceFile(segmentPath(s, parent, fork), c.parent))
		s.Must(s.Host.ReplaceFile(segmentPath(s, tl, fork), c.received))
		s.Must(s.WAL.CompleteFirstSegment(segmentSize))
		got, err := os.ReadFile(segmentPath(s, tl, fork))
		s.Must(err)
		require.True(t, bytes.Equal(c.want, got), name)
	}

	s.Must(s.Host.ReplaceFile(segmentPath(s, parent, fork), cut(atFork)))
	s.Must(s.Host.ReplaceFile(segmentPath(s, tl, fork), cut(atFork/2)))
	s.Must(s.State.SetLineage(map[fsm.Timeline]fsm.Epoch{parent: pgtest.Epoch(1), tl: pgtest.Epoch(2)}))
	s.Start()
	s.Promote()
	_, newParent, newFork := s.PromotionPoint()
	require.Equal(t, parent, newParent, "a timeline of which the server has no WAL counts as its parent")
	require.Equal(t, fork, newFork)
	require.Equal(t, 50000, pgtest.Value[int](s, "SELECT count(*) FROM public.t"))
}
