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
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
)

const size = 16 << 20

func name(tl fsm.Timeline, segment int) string {
	return pgformat.SegmentName(tl, fsm.LSN(segment*size), size)
}

// written is a modification time before the start of synctest's fake clock.
var written = time.Date(1999, 3, 1, 2, 0, 0, 0, time.UTC)

// fakeServer simulates a pg_wal directory. Some files are ready for archiving, and others have no archive status.
type fakeServer struct {
	mu             sync.Mutex
	ready          []string
	unmarked       []string
	historyFiles   []string // names of the timeline history files
	markedDone     []string
	markReadyCalls int
	keptBytes      fsm.LSN // bytes that were kept of the last trimmed segment
	promise        fsm.Epoch
}

func (*fakeServer) Listen(path string) (net.Listener, error)    { return net.Listen("unix", path) }
func (*fakeServer) SocketExists(path string) bool               { _, err := os.Lstat(path); return err == nil }
func (*fakeServer) SegmentSize(context.Context) (uint64, error) { return size, nil }
func (s *fakeServer) FilePath(name string) (path string, at time.Time) {
	if _, isHistory := pgformat.ParseHistoryName(name); !isHistory || slices.Contains(s.historyFiles, name) {
		at = written
	}
	return "/data/pg_wal/" + name, at
}

func (*fakeServer) LastTimestamp(fsm.WALFile) time.Time { return written }

func (s *fakeServer) Local() (host.LocalState, error) {
	return host.LocalState{Promise: s.promise}, nil
}

func (s *fakeServer) Unarchived() (pgwal.Unarchived, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return pgwal.Unarchived{Names: slices.Clone(s.ready), Oldest: written}, nil
}

func (s *fakeServer) TrimSegment(_ string, keep fsm.LSN) error { s.keptBytes = keep; return nil }

func (s *fakeServer) CopyHistory(tl fsm.Timeline, _ string) error {
	if !slices.Contains(s.historyFiles, pgformat.HistoryName(tl)) {
		return os.ErrNotExist
	}
	return nil
}

func (*fakeServer) RedirectTablespaces(fsm.LSN, string) error { return nil }

func (*fakeServer) FetchWAL(ctx context.Context, name, path string, _ int, get rebuild.FetchFunc) error {
	return get(ctx, name, path)
}

func (s *fakeServer) ResolveInCopy(path string) (string, error) { return s.ResolvePath(path) }

func (s *fakeServer) ResolvePath(path string) (string, error) {
	if !filepath.IsLocal(path) {
		return "", errors.New("outside")
	}
	return "/data/" + path, nil
}

func (s *fakeServer) MarkArchived(names []string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.markedDone = append(s.markedDone, names...)
	s.ready = slices.DeleteFunc(s.ready, func(n string) bool { return slices.Contains(names, n) })
	return nil
}

func (s *fakeServer) MarkReady(wanted func(name string) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.markReadyCalls++
	for _, n := range s.unmarked {
		if wanted(n) {
			s.ready = append(s.ready, n)
		}
	}
	return nil
}

// fakeStore is a Store that delegates to its two functions.
type fakeStore struct {
	push, get func(ctx context.Context, name string) error
}

func (s fakeStore) Push(ctx context.Context, name, _ string) error { return s.push(ctx, name) }
func (s fakeStore) Get(ctx context.Context, name, _ string) error  { return s.get(ctx, name) }

func ep(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

// fixture is the archiver of one node with its fake dependencies. Node a is the primary, on timeline 2.
type fixture struct {
	*Archiver
	t     *testing.T
	state atomic.Pointer[fsm.State]
	pg    fakeServer
	store fakeStore
	log   bytes.Buffer
}

func newFixture(t *testing.T, self fsm.NodeID) *fixture {
	r := &fixture{t: t, pg: fakeServer{promise: ep(1)}}
	s := fsm.NewState()
	for _, id := range []fsm.NodeID{"a", "b"} {
		s.Nodes[id] = fsm.Node{ID: id, Name: string(id)}
	}
	s.Groups[0] = fsm.Group{
		Epoch: ep(1), Lease: fsm.Lease{Holder: "a", Epoch: ep(1)}, Sync: fsm.SyncState{Confirmed: ep(1)},
		Grants: []fsm.Grant{
			{Holder: "a", Timeline: 1},
			{Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 3*size + 100},
		},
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

// changeGroup applies f to the group in the cluster state, and notifies the archiver.
func (r *fixture) changeGroup(f func(*fsm.Group)) {
	s := *r.state.Load()
	g := s.Groups[0]
	f(&g)
	s.Groups = map[fsm.GroupID]fsm.Group{0: g}
	r.state.Store(&s)
	r.NotifyStateChanged()
}

func archivedUpTo(tl fsm.Timeline, segment int) func(*fsm.Group) {
	return func(g *fsm.Group) { g.Archived = fsm.Archived{Timeline: tl, LSN: fsm.LSN(segment * size)} }
}

// startPush starts an archive_command request for a file, and returns the channel that receives the response.
func (r *fixture) startPush(ctx context.Context, name string) chan response {
	out := make(chan response, 1)
	go func() { out <- r.push(ctx, request{Operation: opPush, Name: name}) }()
	synctest.Wait()
	return out
}

func (r *fixture) wantCode(got chan response, code int) {
	r.t.Helper()
	synctest.Wait()
	select {
	case a := <-got:
		if a.Code != code {
			r.t.Errorf("got response %+v, want code %d", a, code)
		}
	default:
		r.t.Error("the request got no response")
	}
}

func (r *fixture) wantNoResponse(got chan response) {
	r.t.Helper()
	select {
	case a := <-got:
		r.t.Errorf("got response %+v, want the request to keep waiting", a)
	default:
	}
}

func TestStandbyWaitsUntilPrimaryHasArchived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "b")
		got := r.startPush(t.Context(), name(2, 4))
		r.changeGroup(archivedUpTo(2, 4))
		synctest.Wait()
		r.wantNoResponse(got)
		r.changeGroup(archivedUpTo(2, 5))
		r.wantCode(got, 0)

		ctx, cancel := context.WithCancel(t.Context())
		got = r.startPush(ctx, name(2, 5))
		r.wantNoResponse(got)
		cancel()
		r.wantCode(got, exitAbort)
		if r.log.Len() > 0 {
			t.Errorf("unexpected log output: %s", &r.log)
		}
	})
}

func TestWaitingFileIsRetriedWithoutAChangeOfTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "b")
		r.store.push = func(context.Context, string) error { return nil }
		r.state.Load().Nodes["b"] = fsm.Node{ID: "b", Report: fsm.Report{
			Conditions: fsm.Conditions{{Code: fsm.FaultDiskFull.Code()}},
		}}
		r.changeGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		var isReadable atomic.Bool
		r.cfg.Local = func() (host.LocalState, error) {
			if !isReadable.Load() {
				return host.LocalState{}, errors.New("too many open files")
			}
			return host.LocalState{Lineage: map[fsm.Timeline]fsm.Epoch{2: ep(1)}}, nil
		}
		go r.maintainBacklog(t.Context())
		got := r.startPush(t.Context(), name(2, 4))
		r.wantNoResponse(got)
		isReadable.Store(true)
		time.Sleep(checkInterval)
		r.wantCode(got, 0)
	})
}

// TestPromotedStandbyUploadsPendingWAL checks that a new primary uploads the WAL that the old primary had not archived.
func TestPromotedStandbyUploadsPendingWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "b")
		var pushed []string
		r.store.push = func(_ context.Context, name string) error { pushed = append(pushed, name); return nil }
		got := r.startPush(t.Context(), name(2, 4))
		r.changeGroup(func(g *fsm.Group) {
			g.Epoch, g.Lease = ep(2), fsm.Lease{Holder: "b", Epoch: ep(2)}
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(2), Holder: "b", From: ep(1)})
		})
		synctest.Wait()
		r.wantNoResponse(got)
		r.changeGroup(func(g *fsm.Group) {
			g.Grants = slices.Clone(g.Grants)
			g.Grants[2].Timeline, g.Grants[2].Parent, g.Grants[2].Fork = 3, 2, 5*size+100
		})
		r.wantCode(got, 0)
		if d := cmp.Diff([]string{name(2, 4)}, pushed); d != "" {
			t.Error(d)
		}
	})
}

func TestFailureIsLoggedOnceAndCleared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		full := errors.New("the disk is full")
		r.store.push = func(context.Context, string) error { return full }
		for range 3 {
			r.wantCode(r.startPush(t.Context(), name(2, 4)), exitFailure)
		}
		_, problem := r.Report()
		if !strings.Contains(problem.Args[0], "disk is full") || strings.Count(r.log.String(), "\n") != 1 {
			t.Errorf("reported %q, logged %s", problem, &r.log)
		}
		full = nil
		r.wantCode(r.startPush(t.Context(), name(2, 4)), 0)
		want := fsm.Archived{Timeline: 2, LSN: 5 * size, To: written}
		if at, problem := r.Report(); problem.Code != "" || at != want {
			t.Errorf("reported %+v, %q", at, problem)
		}

		full = errors.New("full again")
		r.wantCode(r.startPush(t.Context(), name(2, 5)), exitFailure)
		r.changeGroup(archivedUpTo(2, 9))
		r.wantCode(r.startPush(t.Context(), name(2, 5)), 0)
		if _, problem := r.Report(); problem.Code != "" || strings.Count(r.log.String(), "\n") != 2 {
			t.Errorf("reported %q, logged %s", problem, &r.log)
		}
	})
}

func TestTurningArchivingOffClearsFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		r.store.push = func(context.Context, string) error { return errors.New("the disk is full") }
		r.wantCode(r.startPush(t.Context(), name(2, 4)), exitFailure)
		synctest.Wait()
		r.cfg.Store = func(*fsm.State) (Store, bool, error) { return nil, false, nil }
		if _, problem := r.Report(); problem.Code != "" {
			t.Errorf("reported %q", problem)
		}
	})
}

func TestStoreThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		r.store.push = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		ctx, cancel := context.WithCancel(t.Context())
		got := r.startPush(ctx, name(2, 4))
		time.Sleep(slowUploadThreshold)
		if _, problem := r.Report(); problem.Code != "" {
			t.Errorf("a slow upload was reported too early: %s", problem)
		}
		time.Sleep(time.Second)
		if _, problem := r.Report(); !strings.Contains(problem.Args[0], "the repository is reachable") {
			t.Errorf("reported %q", problem)
		}
		cancel() // PostgreSQL shuts down.
		r.wantCode(got, exitAbort)
		if _, problem := r.Report(); problem.Code != "" || r.log.Len() > 0 {
			t.Errorf("a shutdown was treated as a failure: %q, %s", problem, &r.log)
		}
	})
}

// TestTurningArchivingOffAbortsUpload checks that turning off a backup tool that hangs ends the upload without a
// restart.
func TestTurningArchivingOffAbortsUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		r.store.push = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		r.cfg.Store = func(s *fsm.State) (Store, bool, error) {
			if s.Groups[0].Mode == fsm.Off { // The mode stands in for the setting that turns archiving off.
				return nil, false, nil
			}
			return r.store, true, nil
		}
		got := r.startPush(t.Context(), name(2, 4))
		r.changeGroup(archivedUpTo(2, 4))
		synctest.Wait()
		r.wantNoResponse(got)
		r.changeGroup(func(g *fsm.Group) { g.Mode = fsm.Off })
		r.wantCode(got, 0)
		if r.log.Len() > 0 {
			t.Errorf("unexpected log output: %s", &r.log)
		}
	})
}

// TestUploadConflict checks uploads of files that the archive already has with different content. The current timeline
// is 2, which forked from timeline 1 in segment 3.
func TestUploadConflict(t *testing.T) {
	for _, tc := range []struct {
		name, file string
		code       int
		gap        fsm.LSN
		wantLog    string
	}{
		{"history file of the current timeline", "00000002.history", exitFailure, 0, "'matriarch restart'"},
		{"segment of the current timeline", name(2, 4), exitFailure, 0, "'matriarch restart'"},
		{"segment of an earlier timeline", name(1, 2), 0, 3 * size, "cannot be restored"},
		{"partial segment of an earlier timeline", name(1, 3) + ".partial", 0, 0, "already has a different file"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, "a")
				r.store.push = func(context.Context, string) error { return backup.ErrDiffers }
				r.wantCode(r.startPush(t.Context(), tc.file), tc.code)
				if at, problem := r.Report(); at.Gap != tc.gap || (problem.Code != "") != (tc.code != 0) {
					t.Errorf("reported %+v, %q", at, problem)
				}
				if !strings.Contains(r.log.String(), tc.wantLog) {
					t.Errorf("logged %s, want %q", &r.log, tc.wantLog)
				}
			})
		})
	}
}

// TestNoGapIsSkipped checks that the archived position never passes a file that still waits for archiving. This
// includes the segments of earlier timelines that PostgreSQL has not marked as ready.
func TestNoGapIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		r.store.push = func(context.Context, string) error { return nil }
		r.pg.ready = []string{"00000002.history", name(2, 3)}
		r.pg.unmarked = []string{name(1, 1), name(1, 2), name(1, 3), name(2, 4), "archive_status"}
		r.changeGroup(archivedUpTo(1, 2))
		step := func(file string, want fsm.Archived) {
			t.Helper()
			r.wantCode(r.startPush(t.Context(), file), 0)
			if at, _ := r.Report(); at != want {
				t.Errorf("after %s: %+v, want %+v", file, at, want)
			}
			r.pg.ready = slices.DeleteFunc(r.pg.ready, func(n string) bool { return n == file })
		}
		step("00000002.history", fsm.Archived{})
		if d := cmp.Diff([]string{name(2, 3), name(1, 2)}, r.pg.ready); d != "" {
			t.Errorf("ready files after the first upload: %s", d)
		}
		step(name(2, 3), fsm.Archived{})
		step(name(1, 2), fsm.Archived{Timeline: 1, LSN: 3 * size, To: written})
		r.pg.ready = []string{name(2, 4), name(2, 5)}
		step(name(2, 5), fsm.Archived{Timeline: 2, LSN: 4 * size, To: written})
		step(name(2, 4), fsm.Archived{Timeline: 2, LSN: 5 * size, To: written})
		if r.pg.markReadyCalls != 1 {
			t.Errorf("searched %d times for unmarked WAL files, want 1", r.pg.markReadyCalls)
		}
	})
}

// TestOlderHistoryFilesAreUploaded checks that history files from before archiving was turned on are uploaded, because
// a restore requests them.
func TestOlderHistoryFilesAreUploaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		var pushed []string
		r.store.push = func(_ context.Context, name string) error { pushed = append(pushed, name); return nil }
		r.pg.historyFiles = []string{"00000002.history", "00000009.history"}
		r.wantCode(r.startPush(t.Context(), name(2, 4)), 0)
		r.wantCode(r.startPush(t.Context(), name(2, 5)), 0)
		if d := cmp.Diff([]string{"00000002.history", name(2, 4), name(2, 5)}, pushed); d != "" {
			t.Error(d)
		}
	})
}

func TestPromotionSkipsArchivedHistoryFiles(t *testing.T) {
	for unavailable, isUploaded := range map[string]bool{"": false, "not mounted": true} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, "a")
			r.changeGroup(func(g *fsm.Group) {
				g.Grants = []fsm.Grant{
					{Holder: "a", Timeline: 2},
					{Epoch: ep(1), Holder: "a", Timeline: 3, Parent: 2, Fork: 5*size + 100},
				}
				archivedUpTo(3, 6)(g)
				g.Backups.Repositories = []fsm.Repository{{Unavailable: unavailable}}
			})
			var pushed []string
			r.store.push = func(_ context.Context, name string) error { pushed = append(pushed, name); return nil }
			r.pg.historyFiles = []string{"00000002.history", "00000003.history"}
			r.wantCode(r.startPush(t.Context(), name(3, 6)), 0)
			require.Contains(t, pushed, "00000003.history")
			require.Equal(t, isUploaded, slices.Contains(pushed, "00000002.history"), pushed)
		})
	}
}

// TestStandbyMarksArchivedFilesDone checks that, while archive_command waits for one file, the other files are marked
// as done as soon as the primary has archived them.
func TestStandbyMarksArchivedFilesDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "b")
		ctx, cancel := context.WithCancel(t.Context())
		r.pg.ready = []string{name(1, 2), name(2, 3), name(2, 4), name(2, 5)}
		got := r.startPush(ctx, name(1, 2))
		go r.maintainBacklog(ctx)
		time.Sleep(checkInterval)
		synctest.Wait()
		if u := r.Backlog(); len(u.Names) != 4 || !u.Oldest.Equal(written) {
			t.Errorf("unexpected backlog: %+v", u)
		}
		r.changeGroup(archivedUpTo(2, 5))
		r.wantCode(got, 0)
		if d := cmp.Diff([]string{name(2, 3), name(2, 4)}, r.pg.markedDone); d != "" {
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
		name       string
		self       fsm.NodeID
		r          request
		edit       func(*fixture)
		err        error // the error that the store returns
		code       int
		wantsQuery bool
		duration   time.Duration
	}{
		{name: "a standby", self: "b", r: file, wantsQuery: true},
		{name: "missing", self: "b", r: file, err: backup.ErrMissing, code: exitFailure, wantsQuery: true},
		{
			name: "store error", self: "b", r: file, err: errors.New("no route"), code: exitFailure, wantsQuery: true,
			duration: checkInterval,
		},
		{name: "a primary", self: "a", r: file, code: exitFailure},
		{
			name: "file of another history", self: "b", r: other(func(r *request) { r.Name = name(3, 4) }),
			code: exitFailure,
		},
		{name: "invalid file name", self: "b", r: other(func(r *request) { r.Name = "x" }), code: exitFailure},
		{
			name: "path outside the data directory", self: "b", r: other(func(r *request) { r.Path = "../x" }),
			code: exitFailure,
		},
		{
			name: "standby has promised a later epoch", self: "b", r: file,
			edit: func(r *fixture) { r.pg.promise = ep(2) }, code: exitFailure,
		},
		{name: "without an archive", self: "b", r: file, edit: func(r *fixture) {
			r.cfg.Store = func(*fsm.State) (Store, bool, error) { return nil, false, nil }
		}, code: exitFailure},
		{name: "write-only archive", self: "b", r: file, edit: func(r *fixture) {
			r.cfg.Store = func(*fsm.State) (Store, bool, error) { return r.store, false, nil }
		}, code: exitFailure},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, tc.self)
				queried := false
				r.store.get = func(context.Context, string) error { queried = true; return tc.err }
				if tc.edit != nil {
					tc.edit(r)
				}
				start := time.Now()
				a := r.get(t.Context(), tc.r)
				require.Equal(t, tc.code, a.Code, a)
				require.Equal(t, tc.wantsQuery, queried)
				require.Equal(t, tc.duration, time.Since(start))
			})
		})
	}
}

// TestIsMissingWAL checks when a segment counts as missing. PostgreSQL requests the segment on each timeline, newest
// first. A repeated request shows that no timeline has the segment.
func TestIsMissingWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "b")
		err := backup.ErrMissing
		r.store.get = func(context.Context, string) error { return err }
		ask := func(name string) { r.get(t.Context(), request{Operation: opGet, Name: name, Path: "pg_wal/x"}) }
		at := fsm.LSN(2*size + 7)
		for _, file := range []string{"00000002.history", name(2, 2), name(1, 2), "00000002.history"} {
			ask(file)
			if r.IsMissingWAL(at) {
				t.Errorf("the WAL counts as missing too early, after the request for %s", file)
			}
		}
		ask(name(2, 2))
		if !r.IsMissingWAL(at) || r.IsMissingWAL(at+size) || r.IsMissingWAL(at-size) {
			t.Error("after a repeated request, exactly the requested segment should count as missing")
		}
		err = nil
		ask(name(1, 2))
		if r.IsMissingWAL(at) {
			t.Error("the segment still counts as missing after it was fetched")
		}
	})
}

// TestFetchDoesNotDelayPromotion checks that a standby aborts a fetch from the archive when it loses its primary.
func TestFetchDoesNotDelayPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "b")
		r.store.get = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		got := make(chan response, 1)
		go func() { got <- r.get(t.Context(), request{Operation: opGet, Name: name(2, 4), Path: "pg_wal/x"}) }()
		synctest.Wait()
		r.changeGroup(archivedUpTo(2, 4))
		synctest.Wait()
		r.wantNoResponse(got)
		r.changeGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		r.wantCode(got, exitFailure)
	})
}

// serverWithFastClock writes commits with a timestamp in the future.
type serverWithFastClock struct{ *fakeServer }

func (serverWithFastClock) LastTimestamp(fsm.WALFile) time.Time { return time.Now().Add(time.Hour) }

func TestFutureCommitTimeIsNotReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		r.store.push = func(context.Context, string) error { return nil }
		r.wantCode(r.startPush(t.Context(), name(2, 4)), 0)
		r.cfg.WAL = serverWithFastClock{&r.pg}
		r.wantCode(r.startPush(t.Context(), name(2, 5)), 0)
		if at, _ := r.Report(); at != (fsm.Archived{Timeline: 2, LSN: 6 * size, To: written}) {
			t.Errorf("reported %+v, want the new position with the earlier time", at)
		}
	})
}

// TestOldStateDropsNoWAL checks that no file is discarded while a restarted agent replays the Raft log. Meanwhile the
// agent passes through old states that do not know the file's timeline.
func TestOldStateDropsNoWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		current, pushed := make(chan error), ""
		r.cfg.AwaitCurrentState = func(context.Context) error { return <-current }
		r.store.push = func(_ context.Context, name string) error { pushed = name; return nil }
		got := r.startPush(t.Context(), name(3, 9))
		r.wantNoResponse(got)
		r.changeGroup(func(g *fsm.Group) {
			g.Epoch, g.Lease.Epoch = ep(2), ep(2)
			g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 8 * size})
		})
		close(current)
		r.wantCode(got, 0)
		if pushed != name(3, 9) {
			t.Errorf("archived %q", pushed)
		}
	})
}

func TestStandbyFetchesWhileArchivingIsOff(t *testing.T) {
	r := newFixture(t, "b")
	r.cfg.Store = func(*fsm.State) (Store, bool, error) { return nil, false, nil }
	r.cfg.RestoreStore = func() Store { return fakeStore{get: func(context.Context, string) error { return nil }} }
	got := r.get(t.Context(), request{Name: "000000010000000000000001", Path: "pg_wal/RECOVERYXLOG"})
	if got != (response{}) || !r.CanFetchWAL() {
		t.Errorf("got %+v", got)
	}
}

// slowArchive is a fixture whose primary has a backlog, and whose store takes a second for each upload.
type slowArchive struct {
	*fixture
	mu              sync.Mutex
	running, widest int
	stored          []string
	failing         string
}

// newSlowArchive makes the segments from 4 to last wait. They are archived with the given tool.
func newSlowArchive(t *testing.T, tool string, last int) *slowArchive {
	a := &slowArchive{fixture: newFixture(t, "a")}
	a.state.Load().Cluster.Settings.Backups.Tool = tool
	for n := 4; n <= last; n++ {
		a.pg.ready = append(a.pg.ready, name(2, n))
	}
	a.store.push = func(ctx context.Context, name string) error {
		a.mu.Lock()
		a.running++
		a.widest = max(a.widest, a.running)
		a.mu.Unlock()
		isComplete := poll.Sleep(ctx, time.Second)
		a.mu.Lock()
		defer a.mu.Unlock()
		a.running--
		if !isComplete || name == a.failing {
			return errors.New("the upload failed")
		}
		a.stored = append(a.stored, name)
		return nil
	}
	return a
}

// archive acts as PostgreSQL's archiver for one segment, and returns the exit code.
func (a *slowArchive) archive(segment int) int {
	code := a.push(a.t.Context(), request{Operation: opPush, Name: name(2, segment)}).Code
	if code == 0 {
		_ = a.pg.MarkArchived([]string{name(2, segment)})
	}
	return code
}

func TestBacklogIsUploadedInParallel(t *testing.T) {
	for tool, want := range map[string]int{fsm.PgBackRest: 8, "/etc/backup.sh": 1} {
		synctest.Test(t, func(t *testing.T) {
			a := newSlowArchive(t, tool, 43)
			for n := 4; n <= 43; n++ {
				code := a.archive(n)
				if at, _ := a.Report(); code != 0 || at.LSN != fsm.LSN((n+1)*size) {
					t.Fatalf("%s: segment %d: exit %d, archived up to %s", tool, n, code, at.LSN)
				}
			}
			if a.widest != want || len(a.stored) != 40 {
				t.Errorf("%s: %d uploads, %d at once; want 40, %d", tool, len(a.stored), a.widest, want)
			}
		})
	}
}

func TestHoleStopsTheArchivedPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newSlowArchive(t, fsm.PgBackRest, 20)
		a.failing = name(2, 5)
		codes := []int{a.archive(4), a.archive(5), a.archive(5)}
		slices.Sort(a.stored)
		want := []string{name(2, 4)}
		for n := 6; n <= 12; n++ { // Each attempt repeats them, because the repository may have been replaced.
			want = append(want, name(2, n), name(2, n))
		}
		if d := cmp.Diff(want, a.stored); d != "" {
			t.Error(d)
		}
		at, problem := a.Report()
		require.Equal(t, []int{0, exitFailure, exitFailure}, codes)
		require.EqualValues(t, 5*size, at.LSN)
		require.NotEmpty(t, problem.Code, problem)
	})
}

func TestNewRepositoryGetsWhatWasUploadedAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newSlowArchive(t, fsm.PgBackRest, 7)
		a.archive(4)
		renamed := *a.state.Load()
		renamed.Cluster.Settings.Backups.Name = "other"
		a.state.Store(&renamed)
		a.stored = nil
		for n := 5; n <= 7; n++ {
			a.archive(n)
		}
		if len(a.stored) != 3 {
			t.Errorf("the new repository has %v, want three segments", a.stored)
		}
	})
}

func TestFormerPrimaryEndsAllUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newSlowArchive(t, fsm.PgBackRest, 7)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		got := a.startPush(ctx, name(2, 4))
		a.changeGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		synctest.Wait()
		a.wantNoResponse(got)
		require.Equal(t, 4, a.widest)
		require.Zero(t, a.running)
		require.Empty(t, a.stored)
	})
}
