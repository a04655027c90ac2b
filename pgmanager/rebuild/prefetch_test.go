package rebuild

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// slowStore is an archive that writes the first half of a file at once, and the rest a second later.
type slowStore struct {
	mu                     sync.Mutex
	last                   string // the name of the newest segment
	calls, running, widest int
}

var errNotArchived = errors.New("not archived")

func (s *slowStore) get(ctx context.Context, name, path string) error {
	s.mu.Lock()
	s.calls++
	s.running++
	s.widest = max(s.widest, s.running)
	isMissing := name > s.last
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
	}()
	err := os.WriteFile(path, []byte(name[:12]), 0o600)
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Second):
	}
	if err != nil || isMissing {
		return errors.Join(err, errNotArchived)
	}
	return os.WriteFile(path, []byte(name), 0o600)
}

func TestFetchWAL(t *testing.T) {
	const size = 64 << 20
	segment := func(n int) string { return pgformat.SegmentName(2, 0xFC000000+size*fsm.LSN(n), size) }
	for _, jobs := range []int{1, 4} {
		t.Run(strconv.Itoa(jobs), func(t *testing.T) {
			dir := t.TempDir()
			wal := filepath.Join(dir, host.WALDirName)
			synctest.Test(t, func(t *testing.T) {
				s := &Staging{Host: &host.Host{Account: osuser.Account{UID: uint32(os.Geteuid())}}}
				u, store := s.newUnpackedBackup(datadir.Layout{Dir: dir}), &slowStore{last: segment(19)}
				u.size = size
				s.replaying.Store(u)
				fetch := func(n int) error {
					path := filepath.Join(dir, "RECOVERYXLOG")
					err := s.FetchWAL(t.Context(), segment(n), path, jobs, store.get)
					if got, _ := os.ReadFile(path); err == nil && string(got) != segment(n) {
						t.Errorf("got %q for %s", got, segment(n))
					}
					return err
				}
				for n := range 20 {
					require.NoError(t, fetch(n))
				}
				synctest.Wait()
				if store.widest != jobs || store.calls > 20+jobs {
					t.Errorf("%d calls, %d at once", store.calls, store.widest)
				}
				store.last = segment(20) // The segment is archived after its download has begun.
				require.NoError(t, errors.Join(fetch(20), fetch(0)), "a miss was remembered")
				if err := u.prefetcher.close(); err != nil || store.running != 0 {
					t.Errorf("after the recovery, %d downloads run: %v", store.running, err)
				}
				if left, _ := os.ReadDir(wal); len(left) > 0 {
					t.Errorf("pg_wal has %v", left)
				}
			})
		})
	}
}
