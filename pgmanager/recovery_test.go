package pgmanager

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

// A standby that lacks the last records before its consistent point stays in its start, as one does that has much to replay.
func TestRecoveryOfAStartingServer(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	s := clone(t, p, epoch(1))
	p.sql("CREATE TABLE public.t AS SELECT 1 AS a")
	first := p.answer().Position
	p.sql("SELECT pg_switch_wal()")
	p.sql("INSERT INTO public.t VALUES (2)")
	last := p.answer().Position
	o := s.eventually("has replayed it", func(o Observation) bool { return o.ReplayLSN >= last })
	s.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	s.end(syscall.SIGINT)
	segment := filepath.Join(s.cfg.DataDir, walDir, pgconf.SegmentName(o.Timeline, last, o.segmentSize))
	whole, err := os.ReadFile(segment)
	s.must(err)
	const header = 40
	s.must(os.WriteFile(segment, append(whole[:header:header], make([]byte, len(whole)-header)...), 0o600))
	s.launch()
	s.eventually("tells its position without SQL", func(o Observation) bool {
		at, end := s.Recovery()
		return !o.Reachable && first < at && at < last && uint64(end-at) == uint64(len(whole))
	})
	s.end(syscall.SIGQUIT)
	s.must(os.WriteFile(segment, whole, 0o600))
	s.start()
	if at, _ := s.Recovery(); at != 0 {
		t.Errorf("a server that answers is still recovering at %s", at)
	}
}
