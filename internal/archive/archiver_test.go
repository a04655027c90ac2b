package archive

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/pgwal"
)

const size = 16 << 20

func name(tl fsm.Timeline, segment int) string {
	return pgconf.SegmentName(tl, fsm.LSN(segment*size), size)
}

// written precedes the time at which the clock of synctest starts.
var written = time.Date(1999, 3, 1, 2, 0, 0, 0, time.UTC)

// server is a PostgreSQL with files that wait, and some that it has not marked.
type server struct {
	mu       sync.Mutex
	waits    []string
	unmarked []string
	pasts    []string // histories of timelines
	forgot   []string
	sweeps   int
	kept     fsm.LSN // bytes of the last segment that was cut
	promise  fsm.Epoch
}

func (*server) Listen(path string) (net.Listener, error)    { return net.Listen("unix", path) }
func (*server) SocketExists(path string) bool               { _, err := os.Lstat(path); return err == nil }
func (*server) SegmentSize(context.Context) (uint64, error) { return size, nil }
func (s *server) FilePath(name string) (path string, at time.Time) {
	if _, past := pgconf.ParseHistoryName(name); !past || slices.Contains(s.pasts, name) {
		at = written
	}
	return "/data/pg_wal/" + name, at
}

func (*server) LastTimestamp(fsm.WALFile) time.Time { return written }

func (s *server) Local() (host.LocalState, error) { return host.LocalState{Promise: s.promise}, nil }

func (s *server) Unarchived() (pgwal.Unarchived, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return pgwal.Unarchived{Names: slices.Clone(s.waits), Oldest: written}, nil
}

func (s *server) TrimSegment(_ string, keep fsm.LSN) error { s.kept = keep; return nil }

func (*server) RedirectTablespaces(fsm.LSN, string) error { return nil }

func (s *server) ResolveInCopy(path string) (string, error) { return s.ResolvePath(path) }

func (s *server) ResolvePath(path string) (string, error) {
	if !filepath.IsLocal(path) {
		return "", errors.New("outside")
	}
	return "/data/" + path, nil
}

func (s *server) MarkArchived(names []string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forgot = append(s.forgot, names...)
	s.waits = slices.DeleteFunc(s.waits, func(n string) bool { return slices.Contains(names, n) })
	return nil
}

func (s *server) MarkReady(wanted func(name string) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sweeps++
	for _, n := range s.unmarked {
		if wanted(n) {
			s.waits = append(s.waits, n)
		}
	}
	return nil
}

// store takes what push lets it.
type store struct {
	push, get func(ctx context.Context, name string) error
}

func (s store) Push(ctx context.Context, name, _ string) error { return s.push(ctx, name) }
func (s store) Get(ctx context.Context, name, _ string) error  { return s.get(ctx, name) }

func ep(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

// rig is the archiver of one node; a is primary on timeline 2.
type rig struct {
	*Archiver
	t     *testing.T
	state atomic.Pointer[fsm.State]
	pg    server
	store store
	log   bytes.Buffer
}

func newRig(t *testing.T, self fsm.NodeID) *rig {
	r := &rig{t: t, pg: server{promise: ep(1)}}
	s := fsm.NewState()
	for _, id := range []fsm.NodeID{"a", "b"} {
		s.Nodes[id] = fsm.Node{ID: id, Name: string(id)}
	}
	s.Groups[0] = fsm.Group{
		Epoch: ep(1), Lease: fsm.Lease{Holder: "a", Epoch: ep(1)}, Sync: fsm.SyncState{Confirmed: ep(1)},
		Grants: []fsm.Grant{{Holder: "a", Timeline: 1}, {Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 3*size + 100}},
	}
	r.state.Store(s)
	r.Archiver = New(Config{
		Self: self, State: r.state.Load, WAL: &r.pg, Staging: &r.pg, Local: r.pg.Local,
		Log:               slog.New(slog.NewTextHandler(&r.log, nil)),
		AwaitCurrentState: func(context.Context) error { return nil },
		Store:             func(*fsm.State) (Store, bool, error) { return r.store, true, nil },
	})
	return r
}

// change gives everybody another state of the group.
func (r *rig) change(f func(*fsm.Group)) {
	s := *r.state.Load()
	g := s.Groups[0]
	f(&g)
	s.Groups = map[fsm.GroupID]fsm.Group{0: g}
	r.state.Store(&s)
	r.NotifyStateChanged()
}

func archived(tl fsm.Timeline, segment int) func(*fsm.Group) {
	return func(g *fsm.Group) { g.Archived = fsm.Archived{Timeline: tl, LSN: fsm.LSN(segment * size)} }
}

// hand has PostgreSQL hand a file in, and returns where the answer comes.
func (r *rig) hand(ctx context.Context, name string) chan response {
	out := make(chan response, 1)
	go func() { out <- r.push(ctx, request{Operation: opPush, Name: name}) }()
	synctest.Wait()
	return out
}

func (r *rig) want(got chan response, code int) {
	r.t.Helper()
	synctest.Wait()
	select {
	case a := <-got:
		if a.Code != code {
			r.t.Errorf("answered %+v, want code %d", a, code)
		}
	default:
		r.t.Error("no answer")
	}
}

func (r *rig) waits(got chan response) {
	r.t.Helper()
	select {
	case a := <-got:
		r.t.Errorf("answered %+v too early", a)
	default:
	}
}

func TestStandbyWaitsForTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "b")
		got := r.hand(t.Context(), name(2, 4))
		r.change(archived(2, 4))
		synctest.Wait()
		r.waits(got)
		r.change(archived(2, 5))
		r.want(got, 0)

		ctx, cancel := context.WithCancel(t.Context())
		got = r.hand(ctx, name(2, 5))
		r.waits(got)
		cancel()
		r.want(got, exitAbort)
		if r.log.Len() > 0 {
			t.Errorf("said %s", &r.log)
		}
	})
}

// TestStandbyThatIsPromotedHandsItIn: what the old primary had not handed in comes from the new one.
func TestStandbyThatIsPromotedHandsItIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "b")
		var took []string
		r.store.push = func(_ context.Context, name string) error { took = append(took, name); return nil }
		got := r.hand(t.Context(), name(2, 4))
		r.change(func(g *fsm.Group) {
			g.Epoch, g.Lease = ep(2), fsm.Lease{Holder: "b", Epoch: ep(2)}
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(2), Holder: "b", From: ep(1)})
		})
		synctest.Wait()
		r.waits(got)
		r.change(func(g *fsm.Group) {
			g.Grants = slices.Clone(g.Grants)
			g.Grants[2].Timeline, g.Grants[2].Parent, g.Grants[2].Fork = 3, 2, 5*size+100
		})
		r.want(got, 0)
		if d := cmp.Diff([]string{name(2, 4)}, took); d != "" {
			t.Error(d)
		}
	})
}

func TestFailureIsToldOnceAndCleared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		full := errors.New("the disk is full")
		r.store.push = func(context.Context, string) error { return full }
		for range 3 {
			r.want(r.hand(t.Context(), name(2, 4)), exitFailure)
		}
		if _, problem := r.Report(); !strings.Contains(problem.Args[0], "disk is full") || strings.Count(r.log.String(), "\n") != 1 {
			t.Errorf("reported %q, logged %s", problem, &r.log)
		}
		full = nil
		r.want(r.hand(t.Context(), name(2, 4)), 0)
		want := fsm.Archived{Timeline: 2, LSN: 5 * size, To: written}
		if at, problem := r.Report(); problem.Code != "" || at != want {
			t.Errorf("reported %+v, %q", at, problem)
		}

		full = errors.New("full again")
		r.want(r.hand(t.Context(), name(2, 5)), exitFailure)
		r.change(archived(2, 9))
		r.want(r.hand(t.Context(), name(2, 5)), 0)
		if _, problem := r.Report(); problem.Code != "" || strings.Count(r.log.String(), "\n") != 2 {
			t.Errorf("reported %q, logged %s", problem, &r.log)
		}
	})
}

func TestFailureEndsWithArchiving(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		r.store.push = func(context.Context, string) error { return errors.New("the disk is full") }
		r.want(r.hand(t.Context(), name(2, 4)), exitFailure)
		synctest.Wait()
		r.cfg.Store = func(*fsm.State) (Store, bool, error) { return nil, false, nil }
		if _, problem := r.Report(); problem.Code != "" {
			t.Errorf("reported %q", problem)
		}
	})
}

func TestStoreThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		r.store.push = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		ctx, cancel := context.WithCancel(t.Context())
		got := r.hand(ctx, name(2, 4))
		time.Sleep(slowUploadThreshold)
		if _, problem := r.Report(); problem.Code != "" {
			t.Errorf("too early: %s", problem)
		}
		time.Sleep(time.Second)
		if _, problem := r.Report(); !strings.Contains(problem.Args[0], "the repository is reachable") {
			t.Errorf("reported %q", problem)
		}
		cancel() // PostgreSQL stops
		r.want(got, exitAbort)
		if _, problem := r.Report(); problem.Code != "" || r.log.Len() > 0 {
			t.Errorf("a stop is no failure: %q, %s", problem, &r.log)
		}
	})
}

// TestArchiveThatIsGivenUp: whoever switches a tool off that hangs needs no restart.
func TestArchiveThatIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		r.store.push = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		r.cfg.Store = func(s *fsm.State) (Store, bool, error) {
			if s.Groups[0].Mode == fsm.Off { // stands for the setting
				return nil, false, nil
			}
			return r.store, true, nil
		}
		got := r.hand(t.Context(), name(2, 4))
		r.change(archived(2, 4))
		synctest.Wait()
		r.waits(got)
		r.change(func(g *fsm.Group) { g.Mode = fsm.Off })
		r.want(got, 0)
		if r.log.Len() > 0 {
			t.Errorf("said %s", &r.log)
		}
	})
}

// TestAnotherContent: timeline 2 is the newest, and left 1 in segment 3.
func TestAnotherContent(t *testing.T) {
	for _, tc := range []struct {
		name, file string
		code       int
		gap        fsm.LSN
		says       string
	}{
		{"the newest timeline's history", "00000002.history", exitFailure, 0, "matriarch restart --group 0"},
		{"its log", name(2, 4), exitFailure, 0, "matriarch restart --group 0"},
		{"log of a timeline before", name(1, 2), 0, 3 * size, "cannot be restored"},
		{"the end of a timeline before", name(1, 3) + ".partial", 0, 0, "already has a different file"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, "a")
				r.store.push = func(context.Context, string) error { return backup.ErrDiffers }
				r.want(r.hand(t.Context(), tc.file), tc.code)
				if at, problem := r.Report(); at.Gap != tc.gap || (problem.Code != "") != (tc.code != 0) {
					t.Errorf("reported %+v, %q", at, problem)
				}
				if !strings.Contains(r.log.String(), tc.says) {
					t.Errorf("said %s, want %q", &r.log, tc.says)
				}
			})
		})
	}
}

// TestNoGapIsSkipped: the archive has everything up to the first file that waits, also of timelines whose end PostgreSQL has not marked.
func TestNoGapIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		r.store.push = func(context.Context, string) error { return nil }
		r.pg.waits = []string{"00000002.history", name(2, 3)}
		r.pg.unmarked = []string{name(1, 1), name(1, 2), name(1, 3), name(2, 4), "archive_status"}
		r.change(archived(1, 2))
		step := func(file string, want fsm.Archived) {
			t.Helper()
			r.want(r.hand(t.Context(), file), 0)
			if at, _ := r.Report(); at != want {
				t.Errorf("after %s: %+v, want %+v", file, at, want)
			}
			r.pg.waits = slices.DeleteFunc(r.pg.waits, func(n string) bool { return n == file })
		}
		step("00000002.history", fsm.Archived{})
		if d := cmp.Diff([]string{name(2, 3), name(1, 2)}, r.pg.waits); d != "" {
			t.Errorf("what waits after the first: %s", d)
		}
		step(name(2, 3), fsm.Archived{})
		step(name(1, 2), fsm.Archived{Timeline: 1, LSN: 3 * size, To: written})
		r.pg.waits = []string{name(2, 4), name(2, 5)}
		step(name(2, 5), fsm.Archived{Timeline: 2, LSN: 4 * size, To: written})
		step(name(2, 4), fsm.Archived{Timeline: 2, LSN: 5 * size, To: written})
		if r.pg.sweeps != 1 {
			t.Errorf("looked %d times for log that was not marked", r.pg.sweeps)
		}
	})
}

// TestHistoriesFromBefore: a restore asks for those of timelines from before somebody kept the log.
func TestHistoriesFromBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		var took []string
		r.store.push = func(_ context.Context, name string) error { took = append(took, name); return nil }
		r.pg.pasts = []string{"00000002.history", "00000009.history"}
		r.want(r.hand(t.Context(), name(2, 4)), 0)
		r.want(r.hand(t.Context(), name(2, 5)), 0)
		if d := cmp.Diff([]string{"00000002.history", name(2, 4), name(2, 5)}, took); d != "" {
			t.Error(d)
		}
	})
}

// TestForget: PostgreSQL waits for one file, and may forget the others as soon as the archive has them.
func TestForget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "b")
		ctx, cancel := context.WithCancel(t.Context())
		r.pg.waits = []string{name(1, 2), name(2, 3), name(2, 4), name(2, 5)}
		got := r.hand(ctx, name(1, 2))
		go r.maintainBacklog(ctx)
		time.Sleep(checkInterval)
		synctest.Wait()
		if u := r.Backlog(); len(u.Names) != 4 || !u.Oldest.Equal(written) {
			t.Errorf("%+v", u)
		}
		r.change(archived(2, 5))
		r.want(got, 0)
		if d := cmp.Diff([]string{name(2, 3), name(2, 4)}, r.pg.forgot); d != "" {
			t.Error(d)
		}
		cancel()
		synctest.Wait()
	})
}

func TestGet(t *testing.T) {
	file := request{Operation: opGet, Name: name(2, 4), Path: "pg_wal/RECOVERYXLOG"}
	other := func(f func(*request)) request { r := file; f(&r); return r }
	for _, tc := range []struct {
		name string
		self fsm.NodeID
		r    request
		edit func(*rig)
		err  error // of the store
		code int
		asks bool
		took time.Duration
	}{
		{name: "a standby", self: "b", r: file, asks: true},
		{name: "missing", self: "b", r: file, err: backup.ErrMissing, code: exitFailure, asks: true},
		{name: "a fault says nothing about the file", self: "b", r: file, err: errors.New("no route"), code: exitFailure, asks: true, took: checkInterval},
		{name: "a primary", self: "a", r: file, code: exitFailure},
		{name: "another history's", self: "b", r: other(func(r *request) { r.Name = name(3, 4) }), code: exitFailure},
		{name: "no file of the log", self: "b", r: other(func(r *request) { r.Name = "x" }), code: exitFailure},
		{name: "to another place", self: "b", r: other(func(r *request) { r.Path = "../x" }), code: exitFailure},
		{name: "recruited by a later primary", self: "b", r: file, edit: func(r *rig) { r.pg.promise = ep(2) }, code: exitFailure},
		{name: "without an archive", self: "b", r: file, edit: func(r *rig) {
			r.cfg.Store = func(*fsm.State) (Store, bool, error) { return nil, false, nil }
		}, code: exitFailure},
		{name: "that cannot be read", self: "b", r: file, edit: func(r *rig) {
			r.cfg.Store = func(*fsm.State) (Store, bool, error) { return r.store, false, nil }
		}, code: exitFailure},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, tc.self)
				asked := false
				r.store.get = func(context.Context, string) error { asked = true; return tc.err }
				if tc.edit != nil {
					tc.edit(r)
				}
				began := time.Now()
				a := r.get(t.Context(), tc.r)
				if a.Code != tc.code || asked != tc.asks || time.Since(began) != tc.took {
					t.Errorf("%+v, asked %v, after %s", a, asked, time.Since(began))
				}
			})
		})
	}
}

// TestLacks: PostgreSQL asks for a segment of each timeline, the newest first. Once it begins anew, none of them is there.
func TestLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "b")
		err := backup.ErrMissing
		r.store.get = func(context.Context, string) error { return err }
		ask := func(name string) { r.get(t.Context(), request{Operation: opGet, Name: name, Path: "pg_wal/x"}) }
		at := fsm.LSN(2*size + 7)
		for _, file := range []string{"00000002.history", name(2, 2), name(1, 2), "00000002.history"} {
			if ask(file); r.IsMissingWAL(at) {
				t.Errorf("after %s", file)
			}
		}
		if ask(name(2, 2)); !r.IsMissingWAL(at) || r.IsMissingWAL(at+size) || r.IsMissingWAL(at-size) {
			t.Error("asked for all in vain")
		}
		err = nil
		if ask(name(1, 2)); r.IsMissingWAL(at) {
			t.Error("it came")
		}
	})
}

// TestPromotionWaitsForNoArchive: a standby that leaves its primary waits for no file.
func TestPromotionWaitsForNoArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "b")
		r.store.get = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		got := make(chan response, 1)
		go func() { got <- r.get(t.Context(), request{Operation: opGet, Name: name(2, 4), Path: "pg_wal/x"}) }()
		synctest.Wait()
		r.change(archived(2, 4))
		synctest.Wait()
		r.waits(got)
		r.change(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		r.want(got, exitFailure)
	})
}

// serverWithFastClock writes commits with a timestamp in the future.
type serverWithFastClock struct{ *server }

func (serverWithFastClock) LastTimestamp(fsm.WALFile) time.Time { return time.Now().Add(time.Hour) }

func TestFutureCommitTimeIsNotReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		r.store.push = func(context.Context, string) error { return nil }
		r.want(r.hand(t.Context(), name(2, 4)), 0)
		r.cfg.WAL = serverWithFastClock{&r.pg}
		r.want(r.hand(t.Context(), name(2, 5)), 0)
		if at, _ := r.Report(); at != (fsm.Archived{Timeline: 2, LSN: 6 * size, To: written}) {
			t.Errorf("reported %+v, want the new position with the earlier time", at)
		}
	})
}

// TestOldStateDropsNoWAL: an agent that replays the Raft log passes through states that do not know the timeline of a file.
func TestOldStateDropsNoWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		current, pushed := make(chan error), ""
		r.cfg.AwaitCurrentState = func(context.Context) error { return <-current }
		r.store.push = func(_ context.Context, name string) error { pushed = name; return nil }
		got := r.hand(t.Context(), name(3, 9))
		r.waits(got)
		r.change(func(g *fsm.Group) {
			g.Epoch, g.Lease.Epoch = ep(2), ep(2)
			g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 8 * size})
		})
		close(current)
		if r.want(got, 0); pushed != name(3, 9) {
			t.Errorf("archived %q", pushed)
		}
	})
}
