package pgmanager

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestRoomForOneCopy: the old data counts as room only where it may go, and goes only where it has to.
func TestRoomForOneCopy(t *testing.T) {
	const old = 1 << 40
	h := newHouse(t)
	h.must(os.Truncate(h.path("ts/PG_15_1/rows"), old))
	free, err := freeBytes(h.base)
	h.must(err)
	for _, tc := range []struct {
		one     OneCopy
		size    int64
		deletes bool
		want    error
	}{
		{KeepOld, free + old/2, false, ErrNoRoom},
		{DeleteIfShort, 1, false, nil},
		{DeleteIfShort, free + old/2, true, nil},
		{DeleteFirst, 1, true, nil},
		{DeleteFirst, free + 2*old, true, ErrNoRoom},
	} {
		if l, err := h.makeRoom(t.Context(), source{size: tc.size}, tc.one); l.deletes != tc.deletes || !errors.Is(err, tc.want) {
			t.Errorf("%+v: deletes %t: %v", tc, l.deletes, err)
		}
	}
}

// TestDeleteGoesOn: after a crash at any step the old data goes, nothing else does, and the next clone lies as it did.
func TestDeleteGoesOn(t *testing.T) {
	src := source{spaces: []tablespace{{"16384", "/elsewhere", 1}}}
	for done := 0; ; done++ {
		h := newHouse(t)
		l, err1 := h.plan(src)
		old, err2 := h.parts(h.path("big/data"))
		h.must(errors.Join(err1, err2, h.change(func(rec *Local) error {
			rec.Unfinished = &Unfinished{Kind: "clone", Delete: l.stamp, Places: l.places}
			return nil
		})))
		steps := h.steps(Swap{Stamp: l.stamp}, old)
		if done == len(steps) { // the last one puts a clone in place
			return
		}
		for _, step := range steps[:done] {
			h.must(step())
		}
		h.must(h.finishDelete())
		for dir, want := range map[string]int{"big": 0, "ts": 1, "wal": 1} { // another server's files, and lost+found
			if left, err := os.ReadDir(h.path(dir)); err != nil || len(left) != want {
				t.Errorf("after %d steps %s has %v: %v", done, dir, left, err)
			}
		}
		_, err1 = h.beginClone(Upstream{}, false, l)
		l, err2 = h.plan(src)
		h.must(errors.Join(err1, err2))
		if filepath.Dir(l.dir) != h.path("big") || filepath.Dir(l.wal) != h.path("wal") || filepath.Dir(l.spaces[0].to) != h.path("ts") {
			t.Errorf("after %d steps the clone goes to %v", done, l.folders())
		}
	}
}

// TestCloneMethods: data that may be the only copy of a write stays, whatever fails; the source is told the rate limit.
func TestCloneMethods(t *testing.T) {
	p := primary(t, func(c *Config) { c.Parameters["log_replication_commands"] = "on" })
	s, other := clone(t, p, epoch(1)), clone(t, p, epoch(1))
	s.end(syscall.SIGINT)
	whole := func() {
		t.Helper()
		if l, err := s.Local(); err != nil || l.Broken() || !s.HasData() {
			t.Fatalf("the old data is of no use any more: %+v: %v", l.Unfinished, err)
		}
	}
	up := p.upstream(s, epoch(1))
	up.Method.Backup = &CloneBackup{Patience: 100 * time.Millisecond, Archived: func() (fsm.Archived, error) { return fsm.Archived{}, nil }}
	for says, unpack := range map[string]func(ctx context.Context, dir, _ string, _ map[string]string) error{
		"no progress": func(ctx context.Context, _, _ string, _ map[string]string) error {
			<-ctx.Done()
			return context.Cause(ctx)
		},
		"which another server may use": func(_ context.Context, dir, _ string, _ map[string]string) error {
			return os.Symlink(filepath.Join(p.cfg.DataDir, walDir), filepath.Join(dir, walDir))
		},
	} {
		up.Method.Backup.Past = Past{Unpack: unpack, Spaces: map[string]string{}}
		contains(t, s.Clone(s.ctx(), up, true, nil), ErrFromBackup.Error(), says)
		whole()
	}

	up.Method = CloneMethod{OneCopy: DeleteFirst, MaxRate: 500 << 20}
	contains(t, s.Clone(s.ctx(), up, false, nil), "writes that the primary lacks")
	whole()

	receiver := value[int](other, "SELECT pid FROM pg_stat_wal_receiver")
	p.sql("ALTER SYSTEM SET wal_sender_timeout = 0")
	p.sql("SELECT pg_reload_conf()")
	other.must(syscall.Kill(receiver, syscall.SIGSTOP))
	defer syscall.Kill(receiver, syscall.SIGCONT)
	p.sql("CHECKPOINT")
	cloned := make(chan error, 1)
	go func() { cloned <- s.Clone(s.ctx(), up, true, nil) }()
	asked := map[string]bool{}
	p.eventually("is asked again and again for the other standby", func(Observation) bool {
		asked[value[string](p, "SELECT coalesce(max(query_start)::text, '') FROM pg_stat_activity WHERE query LIKE 'SELECT coalesce(bool_or(coalesce(flush_lsn%'")] = true
		return len(asked) > 4
	})
	whole()
	other.must(syscall.Kill(receiver, syscall.SIGCONT))
	s.must(<-cloned)
	s.follow(p, epoch(1))
	if aside := s.AsidePaths(); len(aside) > 0 {
		t.Errorf("a second copy is there: %v", aside)
	}
	if log, err := os.ReadFile(p.cfg.LogFile); !strings.Contains(string(log), "MAX_RATE 512000") {
		t.Errorf("the source was told no rate: %v", err)
	}
}
