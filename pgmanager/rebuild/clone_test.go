package rebuild_test

import (
	"bytes"
	"context"
	"errors"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

func TestCloneKeepsTheOldDirectory(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t)
	_, err := s.Initializer.InitDB(s.Ctx())
	s.Must(err)
	s.Must(s.State.SetLineage(map[fsm.Timeline]fsm.Epoch{7: pgtest.Epoch(9)}))
	s.Must(os.WriteFile(filepath.Join(s.Host.DataDir, "precious"), []byte("x"), 0o600))

	other := p.Upstream(s, pgtest.Epoch(1))
	other.SystemID = "42"
	err = s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: other}, false, nil)
	require.ErrorIs(t, err, rebuild.ErrOtherSystem, "from another cluster")
	l, err := s.State.Read()
	require.NoError(t, err, "a refused clone is recorded as unfinished")
	require.Nil(t, l.Unfinished, l)

	// A cancelled clone stays recorded as unfinished, until the server is started on the intact old directory.
	p.SQL("CREATE TABLE public.big AS SELECT repeat('x', 1000) FROM generate_series(1, 60000)")
	ctx, cancel := context.WithCancel(t.Context())
	err = s.Cloner.Clone(ctx, sourceFor(p, s), true, func(_, _ int64) { cancel() })
	require.ErrorIs(t, err, context.Canceled, "cancelled clone")
	l, err = s.State.Read()
	s.Must(err)
	require.NotNil(t, l.Unfinished, "the cancelled clone is not recorded as unfinished: %+v", l)
	require.Equal(t, "clone", l.Unfinished.Kind)
	require.False(t, l.IsBroken(), l)
	s.Start()
	s.Stop(syscall.SIGINT)
	l, err = s.State.Read()
	require.NoError(t, err, "after a start")
	require.Nil(t, l.Unfinished, "after a start: %+v", l)
	require.Equal(t, pgtest.Epoch(9), l.Lineage[7], "after a start")

	// A failed clone leaves everything unchanged.
	tools := s.Host.Tools()
	const failingScript = "#!/bin/sh\necho the disk of the source is broken >&2\nexit 1\n"
	s.UseToolsIn(pgtest.ToolsWith(t, tools, "pg_basebackup", failingScript))
	pgtest.Contains(t, s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil), "the disk of the source is broken")
	s.Host.SetTools(tools)
	l, err = s.State.Read()
	require.NoError(t, err, "after a failure")
	require.Nil(t, l.Unfinished, "after a failure: %+v", l)

	s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil))
	aside, _ := filepath.Glob(s.Host.DataDir + ".set-aside-*")
	if len(aside) != 1 || !pgtest.Exists(filepath.Join(aside[0], "precious")) {
		t.Fatalf("set aside: %v", aside)
	}
	l, err = s.State.Read()
	s.Must(err)
	if l.Unfinished != nil || !cmp.Equal(l.Lineage, map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1)}) {
		t.Fatalf("unexpected local state: %+v", l)
	}
	// The clone has copied the source's include line, which has to be replaced.
	conf, err := os.ReadFile(filepath.Join(s.Host.DataDir, "postgresql.conf"))
	s.Must(err)
	if bytes.Contains(conf, []byte(p.Host.RunDir)) || !bytes.Contains(conf, []byte(s.Host.ManagedFile())) {
		t.Fatal("the clone reads the source's managed file")
	}
	s.Follow(p, pgtest.Epoch(1))
	err = s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil)
	require.ErrorIs(t, err, host.ErrRunning, "over a running server")
}

func TestCloneStreamsThroughItsSlot(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t)
	slot := pgformat.SlotName(s.Member())
	created, err := p.Slots.EnsureMembers(p.Ctx(), []string{slot})
	require.NoError(t, err)
	require.True(t, cmp.Equal(created, []string{slot}), created)
	var last int64
	s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, func(done, _ int64) { last = max(last, done) }))
	if last < 10<<20 {
		t.Errorf("progress ended at %d bytes", last)
	}
	l, err := s.State.Read()
	s.Must(err)
	wantLineage := map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1)}
	require.Nil(t, l.Unfinished, "unexpected local state after the clone: %+v", l)
	require.True(t, cmp.Equal(l.Lineage, wantLineage), l)
	require.NotEmpty(t, l.SystemID)
	s.Follow(p, pgtest.Epoch(1))
	p.SQL("CREATE TABLE public.t AS SELECT 1 AS a")
	at := p.Observe().Position
	o := s.Eventually("caught up", func(o pgmanager.Observation) bool {
		return o.ReplayLSN >= at && pgtest.IsStreaming(o) && o.Receiver.HasMessage
	})
	require.EqualValues(t, 2, o.Timeline, "standby: %+v", o)
	require.Equal(t, slot, o.Receiver.SlotName, "standby: %+v", o.Receiver)
	require.Positive(t, o.Receiver.LastMsgAge, "standby")
	require.False(t, o.Replayed.IsZero(), "standby: %+v", o)
	po := p.Eventually("sees the standby", func(o pgmanager.Observation) bool {
		return len(o.Senders) == 1 && o.Senders[0].FlushLSN >= at && !o.Senders[0].ReplyTime.IsZero()
	})
	snd := po.Senders[0]
	require.Equal(t, pgformat.AppName(s.Member(), pgtest.Epoch(1)), snd.AppName, "sender: %+v", snd)
	require.Equal(t, slot, snd.SlotName, "sender")
	require.Equal(t, "streaming", snd.State, "sender")
	require.NotZero(t, snd.PID, "sender")
	i := slices.IndexFunc(po.Slots, func(x pgmanager.Slot) bool { return x.Name == slot })
	require.GreaterOrEqual(t, i, 0, "slots")
	require.True(t, po.Slots[i].Active, "slots: %+v", po.Slots)
	require.NotZero(t, po.Slots[i].RestartLSN, "slots")
	if got := pgtest.Value[int](s, "SELECT a FROM public.t"); got != 1 {
		t.Fatalf("cloned table holds %d", got)
	}
}

// TestCloneKeepsTheLayout puts the data directory, pg_wal and a tablespace on separate disks. The nodes accidentally
// share the tablespace's location. The test checks that each clone uses the same locations, that the renamed old
// directories are complete, and that the primary's tablespace is not touched.
func TestCloneKeepsTheLayout(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	ts := p.MakeDir("ts")
	p.SQL("CREATE TABLESPACE ts LOCATION " + pgformat.QuoteLiteral(ts))
	p.SQL("CREATE TABLE public.t TABLESPACE ts AS SELECT 'on disk' AS a")
	s := pgtest.NewNode(t, func(c *host.Config) { c.SetAsideLimit = 1 })
	big := s.MakeDir("big")
	s.Must(os.Symlink(filepath.Join(big, "data"), s.Host.DataDir))
	clone := func() {
		t.Helper()
		s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), true, nil))
	}
	clone()

	// An operator moves pg_wal to its own disk.
	wal, old := s.MakeDir("wal"), filepath.Join(s.Host.DataDir, host.WALDirName)
	s.Must(exec.Command("cp", "-a", old+"/.", wal).Run())
	s.Must(errors.Join(os.RemoveAll(old), os.Symlink(wal, old)))
	s.Follow(p, pgtest.Epoch(1))

	var aside []string
	for range 2 {
		s.Stop(syscall.SIGINT)
		clone()
		s.Follow(p, pgtest.Epoch(1))
		if got := pgtest.Value[string](s, "SELECT a FROM public.t"); got != "on disk" {
			t.Fatalf("the clone has %q", got)
		}
		all, err := s.Data.ListSetAside()
		s.Must(err)
		if len(all) != 1 || filepath.Dir(all[0].Path) != big {
			t.Fatalf("set aside: %+v", all)
		}
		aside = append(aside, all[0].Path)
		live, err := s.Data.ListExternalDirs(s.Host.DataDir)
		s.Must(err)
		kept, err := s.Data.ListExternalDirs(all[0].Path)
		s.Must(err)
		if len(live) != 2 || len(kept) != 2 {
			t.Fatalf("live %v, kept %v", live, kept)
		}
		for i, place := range []string{wal, ts} {
			require.Equal(t, place, filepath.Dir(live[i].Dir), place)
			require.Equal(t, place, filepath.Dir(kept[i].Dir), place)
			require.NotEqual(t, kept[i].Dir, live[i].Dir, place)
			if entries, err := os.ReadDir(kept[i].Dir); err != nil || len(entries) == 0 {
				t.Errorf("%s was set aside empty: %v", kept[i].Dir, err)
			}
		}
	}
	if pgtest.Exists(aside[0]) {
		t.Errorf("%s was kept, although it exceeds the limit and holds no unique data", aside[0])
	}
	for _, place := range []string{wal, ts} { // Each location has the live directory and one old directory.
		if left, _ := filepath.Glob(filepath.Join(place, "matriarch-*")); len(left) != 2 {
			t.Errorf("remaining directories: %v", left)
		}
	}
	p.SQL("CHECKPOINT")
	if got := pgtest.Value[string](p, "SELECT a FROM public.t"); got != "on disk" {
		t.Errorf("the primary has %q", got)
	}
}

// TestSetAsideLimit checks that a clone keeps the directory that it replaces. A kept directory is deleted only if the
// primary has all of its WAL.
func TestSetAsideLimit(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t, func(c *host.Config) { c.SetAsideLimit = 2 })
	clone := func(prefix bool) error {
		return s.Cloner.Clone(s.Ctx(), sourceFor(p, s), prefix, nil)
	}
	listSetAside := func() []datadir.SetAsideDir {
		t.Helper()
		all, err := s.Data.ListSetAside()
		s.Must(err)
		return all
	}
	s.Must(clone(false))
	if n := len(listSetAside()); n != 0 {
		t.Fatalf("%d set aside by the first clone", n)
	}
	s.Must(clone(true))  // [prefix]
	s.Must(clone(false)) // [prefix, unique]
	first := listSetAside()
	require.Len(t, first, 2, "set aside")
	require.True(t, first[0].Note.IsPrefix, "set aside: %+v", first)
	require.False(t, first[1].Note.IsPrefix, "set aside: %+v", first)
	require.NotEmpty(t, first[0].Note.ReplacedBy, "set aside")
	s.Must(clone(false)) // The prefix is deleted: [unique, unique]
	now := listSetAside()
	require.Len(t, now, 2, "set aside")
	require.Equal(t, first[1].Path, now[0].Path, "set aside")
	require.False(t, now[1].Note.IsPrefix, "set aside: %+v", now)
	before, err := s.State.Read()
	s.Must(err)
	err = clone(true)
	require.ErrorIs(t, err, datadir.ErrSetAsideLimit, "a third clone")
	require.ErrorContains(t, err, "limit: 2", "a third clone")
	require.ErrorIs(t, s.Cloner.CheckSpace(s.Ctx(), sourceFor(p, s)), datadir.ErrSetAsideLimit)
	after, err := s.State.Read()
	s.Must(err)
	require.Nil(t, after.Unfinished, "the refused clone changed the local state or the data: %+v", after)
	require.Equal(t, after.SystemID, before.SystemID)
	require.Len(t, listSetAside(), 2)
	require.True(t, s.Host.HasData())
}

func TestCloneNeedsRoom(t *testing.T) {
	s := pgtest.NewNode(t)
	for size, want := range map[int64]error{1 << 20: nil, math.MaxInt64 / 2: datadir.ErrNoRoom} {
		l, err := s.Data.PlanLayout(datadir.Footprint{Size: size})
		s.Must(err)
		_, err = s.Data.CheckFits(l)
		require.ErrorIs(t, err, want, "%d bytes", size)
	}
}

// sourceFor returns the source from which the standby clones the primary of epoch 1.
func sourceFor(primary, standby *pgtest.Node) rebuild.Source {
	return rebuild.Source{Upstream: primary.Upstream(standby, pgtest.Epoch(1))}
}

// TestMissingTablespaceIsNotPassedOn checks that a server without its tablespace is neither cloned nor started.
func TestMissingTablespaceIsNotPassedOn(t *testing.T) {
	p := pgtest.Primary(t)
	ts := p.MakeDir("ts")
	p.SQL("CREATE TABLESPACE ts LOCATION " + pgformat.QuoteLiteral(ts))
	p.SQL("CHECKPOINT")
	p.Must(os.Rename(ts, ts+".unmounted"))
	s := pgtest.NewNode(t)
	err := s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil)
	require.ErrorContains(t, err, "the source server is missing the files of tablespace")

	p.Stop(syscall.SIGINT)
	_, err = p.Starter.Prepare(p.Ctx())
	require.ErrorContains(t, err, "are missing from "+ts, "a dangling link")
	p.MakeDir("ts")
	_, err = p.Starter.Prepare(p.Ctx())
	require.ErrorContains(t, err, "are missing from "+ts, "an empty mount point")
	p.Must(os.Remove(ts))
	p.Must(os.Rename(ts+".unmounted", ts))
	p.Start()
}
