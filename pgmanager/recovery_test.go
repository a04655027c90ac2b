package pgmanager_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestRecoveryOfAStartingServer checks that replay progress is reported before the server accepts connections. The test
// removes the last records before the consistent point, so the standby keeps starting as if it had much WAL to replay.
func TestRecoveryOfAStartingServer(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.SQL("CREATE TABLE public.t AS SELECT 1 AS a")
	first := p.Observe().Position
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("INSERT INTO public.t VALUES (2)")
	last := p.Observe().Position
	o := s.Eventually("has replayed it", func(o pgmanager.Observation) bool { return o.ReplayLSN >= last })
	s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	s.Stop(syscall.SIGINT)
	segmentName := pgformat.SegmentName(o.Timeline, last, o.WALProgress().SegmentSize)
	segment := filepath.Join(s.Host.DataDir, host.WALDirName, segmentName)
	whole, err := os.ReadFile(segment)
	s.Must(err)
	const header = 40
	s.Must(os.WriteFile(segment, append(whole[:header:header], make([]byte, len(whole)-header)...), 0o600))
	s.Launch()
	s.Eventually("reports its position without SQL", func(o pgmanager.Observation) bool {
		at, end := s.Monitor.RecoveryProgress()
		return !o.Reachable && first < at && at < last && uint64(end-at) == uint64(len(whole))
	})
	s.Stop(syscall.SIGQUIT)
	s.Must(os.WriteFile(segment, whole, 0o600))
	s.Start()
	if at, _ := s.Monitor.RecoveryProgress(); at != 0 {
		t.Errorf("a server that answers is still recovering at %s", at)
	}
}
