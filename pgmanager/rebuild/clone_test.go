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
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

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
	if !errors.Is(err, rebuild.ErrOtherSystem) {
		t.Fatalf("from another cluster: %v", err)
	}
	if l, err := s.State.Read(); err != nil || l.Unfinished != nil {
		t.Fatalf("a refused clone is recorded as unfinished: %+v %v", l, err)
	}

	// A cancelled clone stays recorded as unfinished, until the server is started on the intact old directory.
	p.SQL("CREATE TABLE public.big AS SELECT repeat('x', 1000) FROM generate_series(1, 60000)")
	ctx, cancel := context.WithCancel(t.Context())
	err = s.Cloner.Clone(ctx, sourceFor(p, s), true, func(_, _ int64) { cancel() })
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("cancelled clone: %v", err)
	}
	l, err := s.State.Read()
	s.Must(err)
	if l.Unfinished == nil || l.Unfinished.Kind != "clone" || l.IsBroken() {
		t.Fatalf("the cancelled clone is not recorded as unfinished: %+v", l)
	}
	s.Start()
	s.Stop(syscall.SIGINT)
	if l, err = s.State.Read(); err != nil || l.Unfinished != nil || l.Lineage[7] != pgtest.Epoch(9) {
		t.Fatalf("after a start: %+v %v", l, err)
	}

	// A failed clone leaves everything unchanged.
	tools := s.Host.Tools()
	const failingScript = "#!/bin/sh\necho the disk of the source is broken >&2\nexit 1\n"
	s.UseToolsIn(pgtest.ToolsWith(t, tools, "pg_basebackup", failingScript))
	pgtest.Contains(t, s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil), "the disk of the source is broken")
	s.Host.SetTools(tools)
	if l, err = s.State.Read(); err != nil || l.Unfinished != nil {
		t.Fatalf("after a failure: %+v %v", l, err)
	}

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
	if err := s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil); !errors.Is(err, host.ErrRunning) {
		t.Fatalf("over a running server: %v", err)
	}
}

func TestCloneStreamsThroughItsSlot(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t)
	slot := pgformat.SlotName(s.Member())
	if created, err := p.Slots.EnsureMembers(p.Ctx(), []string{slot}); err != nil ||
		!cmp.Equal(created, []string{slot}) {
		t.Fatalf("created slots %v: %v", created, err)
	}
	var last int64
	s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, func(done, _ int64) { last = max(last, done) }))
	if last < 10<<20 {
		t.Errorf("progress ended at %d bytes", last)
	}
	l, err := s.State.Read()
	s.Must(err)
	wantLineage := map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1)}
	if l.Unfinished != nil || !cmp.Equal(l.Lineage, wantLineage) || l.SystemID == "" {
		t.Fatalf("unexpected local state after the clone: %+v", l)
	}
	s.Follow(p, pgtest.Epoch(1))
	p.SQL("CREATE TABLE public.t AS SELECT 1 AS a")
	at := p.Observe().Position
	o := s.Eventually("caught up", func(o pgmanager.Observation) bool {
		return o.ReplayLSN >= at && pgtest.IsStreaming(o) && o.Receiver.HasMessage
	})
	if o.Timeline != 2 || o.Receiver.SlotName != slot || o.Receiver.LastMsgAge <= 0 || o.Replayed.IsZero() {
		t.Fatalf("standby: %+v %+v", o, o.Receiver)
	}
	po := p.Eventually("sees the standby", func(o pgmanager.Observation) bool {
		return len(o.Senders) == 1 && o.Senders[0].FlushLSN >= at && !o.Senders[0].ReplyTime.IsZero()
	})
	snd := po.Senders[0]
	if snd.AppName != pgformat.AppName(s.Member(), pgtest.Epoch(1)) || snd.SlotName != slot ||
		snd.State != "streaming" || snd.PID == 0 {
		t.Fatalf("sender: %+v", snd)
	}
	i := slices.IndexFunc(po.Slots, func(x pgmanager.Slot) bool { return x.Name == slot })
	if i < 0 || !po.Slots[i].Active || po.Slots[i].RestartLSN == 0 {
		t.Fatalf("slots: %+v", po.Slots)
	}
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
			if filepath.Dir(live[i].Dir) != place || filepath.Dir(kept[i].Dir) != place || live[i].Dir == kept[i].Dir {
				t.Errorf("%s: live in %s, kept in %s", place, live[i].Dir, kept[i].Dir)
			}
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
	if len(first) != 2 || !first[0].Note.IsPrefix || first[1].Note.IsPrefix || first[0].Note.ReplacedBy == "" {
		t.Fatalf("set aside: %+v", first)
	}
	s.Must(clone(false)) // The prefix is deleted: [unique, unique]
	now := listSetAside()
	if len(now) != 2 || now[0].Path != first[1].Path || now[1].Note.IsPrefix {
		t.Fatalf("set aside: %+v", now)
	}
	before, err := s.State.Read()
	s.Must(err)
	if err := clone(true); !errors.Is(err, datadir.ErrSetAsideLimit) || !strings.Contains(err.Error(), "limit: 2") {
		t.Fatalf("a third clone: %v", err)
	}
	if err := s.Cloner.CheckSpace(s.Ctx(), sourceFor(p, s)); !errors.Is(err, datadir.ErrSetAsideLimit) {
		t.Fatalf("CheckSpace returned %v", err)
	}
	after, err := s.State.Read()
	s.Must(err)
	if after.Unfinished != nil || before.SystemID != after.SystemID || len(listSetAside()) != 2 || !s.Host.HasData() {
		t.Fatalf("the refused clone changed the local state or the data: %+v", after)
	}
}

func TestCloneNeedsRoom(t *testing.T) {
	s := pgtest.NewNode(t)
	for size, want := range map[int64]error{1 << 20: nil, math.MaxInt64 / 2: datadir.ErrNoRoom} {
		l, err := s.Data.PlanLayout(datadir.Footprint{Size: size})
		s.Must(err)
		if _, err := s.Data.CheckFits(l); !errors.Is(err, want) {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

// sourceFor returns the source from which the standby clones the primary of epoch 1.
func sourceFor(primary, standby *pgtest.Node) rebuild.Source {
	return rebuild.Source{Upstream: primary.Upstream(standby, pgtest.Epoch(1))}
}
