package pgwal_test

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

func TestDetachedStandbyReplaysCopiedWAL(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Must(s.Applier.ClearUpstream(s.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	own := s.Eventually("is settled", func(o pgmanager.Observation) bool { return o.Settled && o.Receiver == nil })
	p.SQL("CREATE TABLE public.t AS SELECT repeat('x', 1000) FROM generate_series(1, 6000)")
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("INSERT INTO public.t VALUES ('last')")
	end, size := p.Observe().Flushed.LSN, own.WALProgress().SegmentSize

	require.NoError(t, s.WAL.Extend(s.Ctx(), own.Timeline, own.ReplayLSN, end, size, p.WAL.ReadChunk))
	s.Eventually("replays the copy", func(o pgmanager.Observation) bool { return o.ReplayLSN >= end })
	s.Stop(syscall.SIGQUIT)
	s.Start()
	s.Eventually("replays it after a crash", func(o pgmanager.Observation) bool { return o.ReplayLSN >= end })
	require.Equal(t, 6001, pgtest.Value[int](s, "SELECT count(*) FROM public.t"))

	_, err := p.WAL.ReadChunk(p.Ctx(), pgwal.Chunk{Timeline: 1, Size: 1})
	require.ErrorContains(t, err, "a WAL segment of 0 bytes")
}
