package rebuild_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestRewind stops a primary that has unreplicated writes, promotes its standby, and rewinds the old primary.
func TestRewind(t *testing.T) {
	for _, tc := range []struct {
		name string
		sig  syscall.Signal
	}{{"after a crash", syscall.SIGKILL}, {"after a clean stop", syscall.SIGINT}} {
		t.Run(tc.name, func(t *testing.T) { rewindAfter(t, tc.sig) })
	}
}

func rewindAfter(t *testing.T, sig syscall.Signal) {
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	a.SQL("CREATE TABLE public.w (who text)")
	at := a.Observe().Position
	b.Eventually("caught up", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	b.Must(b.State.Promise(pgtest.Epoch(2)))
	b.Must(b.Credentials.DropCredentialsBelow(pgtest.Epoch(2)))
	b.Must(b.Applier.ClearUpstream(b.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	a.SQL("INSERT INTO public.w SELECT 'only on a' FROM generate_series(1, 10000)")
	a.Stop(sig)
	b.Promote()
	b.Must(b.State.SetLineage(map[fsm.Timeline]fsm.Epoch{3: pgtest.Epoch(2)}))
	b.SQL("INSERT INTO public.w VALUES ('only on b')")
	_, _, fork := b.PromotionPoint()
	c, err := a.Host.ControlData(a.Ctx())
	a.Must(err)
	if sig == syscall.SIGINT && c.Checkpoint <= fork {
		t.Fatalf("the old primary ended at %s, before the fork at %s", c.Checkpoint, fork)
	}

	a.Must(a.Host.WriteStandbySignal(a.Host.DataDir)) // A failed start leaves this file behind.
	var done, total int64
	progress := func(d, all int64) { done, total = d, all }
	require.NoError(t, a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, nil, progress))
	if done == 0 || done != total {
		t.Errorf("the progress ended at %d of %d bytes", done, total)
	}
	l, err := a.State.Read()
	a.Must(err)
	wantLineage := map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1), 3: pgtest.Epoch(2)}
	if l.Unfinished != nil || !cmp.Equal(l.Lineage, wantLineage) {
		t.Fatalf("unexpected local state: %+v", l)
	}
	if !savedWALContains(t, a, "only on a") {
		t.Fatal("the WAL that the rewind discarded was not saved")
	}
	a.Follow(b, pgtest.Epoch(2))
	o := a.Eventually("reaches the new timeline",
		func(o pgmanager.Observation) bool { return o.Timeline == 3 && o.Settled })
	if o.Position < fork {
		t.Fatalf("the rewound server is behind the fork: %+v", o)
	}
	if got := pgtest.Value[string](a, "SELECT string_agg(DISTINCT who, ',') FROM public.w"); got != "only on b" {
		t.Fatalf("after the rewind: %q", got)
	}
}

// detachStandby waits until the standby has replayed the primary's WAL, and then disconnects it.
func detachStandby(standby, primary *pgtest.Node) {
	at := primary.Observe().Position
	standby.Eventually("caught up", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	detached := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
	standby.Must(standby.Applier.ClearUpstream(standby.Ctx(), detached))
}

// rewindToStandby promotes the standby, rewinds the stopped primary, and checks that its table "lost" is gone.
func rewindToStandby(t *testing.T, primary, standby *pgtest.Node) {
	t.Helper()
	_, err := standby.Slots.EnsureMembers(standby.Ctx(), []string{pgformat.SlotName(primary.Member())})
	standby.Must(err)
	standby.Promote()
	timeline, _, fork := standby.PromotionPoint()
	primary.Must(primary.Rewinder.Rewind(primary.Ctx(), standby.Upstream(primary, pgtest.Epoch(3)), fork, nil, nil))
	primary.Follow(standby, pgtest.Epoch(3))
	primary.Eventually("reaches the new timeline", func(o pgmanager.Observation) bool { return o.Timeline == timeline })
	if pgtest.Value[bool](primary, "SELECT to_regclass('public.lost') IS NOT NULL") {
		t.Error("the diverged table still exists")
	}
}

func TestRewindAfterCheckpointHasRemovedWAL(t *testing.T) {
	a := pgtest.Primary(t, func(c *host.Config) { c.Parameters["wal_keep_size"] = "0" })
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	a.SQL("CHECKPOINT")
	common := pgtest.Value[string](a, "SELECT redo_wal_file FROM pg_control_checkpoint()")
	a.SQL("SELECT pg_switch_wal()")
	a.SQL("CREATE TABLE public.kept ()")
	detachStandby(b, a)
	a.SQL("CREATE TABLE public.lost ()")
	a.SQL("CHECKPOINT")
	if pgtest.Exists(a.Host.WALPath(common)) {
		t.Fatal("the last common checkpoint was not removed")
	}
	a.Stop(syscall.SIGKILL)
	rewindToStandby(t, a, b)
}

func TestRewindBeforeFirstCheckpoint(t *testing.T) {
	slowCheckpoints := func(c *host.Config) { c.Parameters["checkpoint_timeout"] = "1h" }
	a := pgtest.Primary(t, slowCheckpoints)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	a.SQL("CREATE TABLE public.kept AS SELECT generate_series(1, 60000)")
	detachStandby(b, a)
	a.Stop(syscall.SIGKILL)
	a.Start() // Recovery leaves dirty buffers, so the checkpoint after the promotion is spread over the hour.
	a.Promote()
	b.Follow(a, pgtest.Epoch(2))
	a.SQL("INSERT INTO public.kept VALUES (0)")
	detachStandby(b, a)
	a.SQL("CREATE TABLE public.lost ()")
	a.Stop(syscall.SIGKILL)
	a.Start() // The agent starts the server as a standby before it finds the divergence.
	a.Stop(syscall.SIGINT)
	c, err := a.Host.ControlData(a.Ctx())
	a.Must(err)
	if c.Timeline == c.LastTimeline() {
		t.Fatalf("the server has a checkpoint on its timeline: %+v", c)
	}
	rewindToStandby(t, a, b)
}

func savedWALContains(t *testing.T, n *pgtest.Node, text string) bool {
	files, _ := filepath.Glob(filepath.Join(n.Host.RunDir, "set-aside", "*", "*"))
	return slices.ContainsFunc(files, func(f string) bool {
		b, err := os.ReadFile(f)
		return err == nil && len(filepath.Base(f)) == 24 && bytes.Contains(b, []byte(text))
	})
}

// TestRewindKeepsWAL makes the rewound server replay from the redo point of a long checkpoint. That WAL has to survive
// both the crash recovery before the rewind and pg_rewind itself, although the new primary has recycled it.
func TestRewindKeepsWAL(t *testing.T) {
	full.Only(t)
	a := pgtest.Primary(t)
	a.SQL("ALTER SYSTEM SET wal_keep_size = 0")
	a.SQL("ALTER SYSTEM SET checkpoint_timeout = '1h'")
	// With this value, the checkpointer sleeps after every page until the value is changed.
	a.SQL("ALTER SYSTEM SET checkpoint_completion_target = 0.9")
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	a.SQL("SELECT pg_reload_conf()")
	a.SQL("CREATE TABLE public.w (who text)")
	a.SQL("INSERT INTO public.w SELECT 'on both' FROM generate_series(1, 60000)") // This fills more than 300 pages.
	begin := "SELECT pg_backup_start('slowly', false)"
	if pgtest.Value[int](a, "SELECT current_setting('server_version_num')::int") < 150000 {
		begin = "SELECT pg_start_backup('slowly', false, false)"
	}
	backupStarted := make(chan error, 1)
	go func() {
		backupStarted <- func() error {
			c, err := a.Sessions.Connect(a.Ctx())
			if err != nil {
				return err
			}
			defer pgxutil.Close(c)
			_, err = c.Exec(a.Ctx(), begin)
			return err
		}()
	}()
	a.Eventually("its checkpoint waits", func(pgmanager.Observation) bool {
		const query = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'CheckpointWriteDelay')"
		return pgtest.Value[bool](a, query)
	})
	for range 4 {
		a.SQL("INSERT INTO public.w VALUES ('on both')")
		a.SQL("SELECT pg_switch_wal()")
	}
	a.SQL("ALTER SYSTEM SET checkpoint_completion_target = 0")
	a.SQL("SELECT pg_reload_conf()")
	a.Must(<-backupStarted)
	c, err := a.Host.ControlData(a.Ctx())
	a.Must(err)
	first := pgformat.SegmentName(2, c.Redo, c.SegmentSize)
	if first == pgformat.SegmentName(2, c.Checkpoint, c.SegmentSize) {
		t.Fatal("the checkpoint was too quick")
	}
	at := a.Observe().Position
	b.Eventually("caught up", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	b.Must(b.Applier.ClearUpstream(b.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	a.SQL("SELECT pg_switch_wal()")
	a.SQL("INSERT INTO public.w VALUES ('only on a')")
	a.Eventually("the standby is gone", func(o pgmanager.Observation) bool { return len(o.Senders) == 0 })
	a.SQL("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
	a.Stop(syscall.SIGKILL)
	b.Promote()
	b.SQL("CHECKPOINT")
	_, err = os.Stat(filepath.Join(b.Host.DataDir, "pg_wal", first))
	require.ErrorIs(t, err, fs.ErrNotExist, "the new primary still has %s", first)
	_, _, fork := b.PromotionPoint()
	require.NoError(t, a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, nil, nil))
	a.Follow(b, pgtest.Epoch(2))
	a.Eventually("reaches the new timeline", func(o pgmanager.Observation) bool { return o.Timeline == 3 && o.Settled })
	if got := pgtest.Value[string](a, "SELECT string_agg(DISTINCT who, ',') FROM public.w"); got != "on both" {
		t.Fatalf("after the rewind: %q", got)
	}
}

// TestRewindFetchesWAL checks that pg_rewind fetches WAL from the archive if both servers have removed it.
func TestRewindFetchesWAL(t *testing.T) {
	full.Only(t)
	archive, err := os.MkdirTemp("/tmp", "mpgarchive")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(archive) })
	if err := os.Chmod(archive, 0o755); err != nil { //nolint:gosec // PostgreSQL has to read it.
		t.Fatal(err)
	}
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	a.SQL("CHECKPOINT")
	a.SQL("SELECT pg_switch_wal()")
	a.SQL("CREATE TABLE public.w (who text)")
	at := a.Observe().Position
	b.Eventually("caught up", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	b.Must(b.Applier.ClearUpstream(b.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	a.SQL("INSERT INTO public.w VALUES ('only on a')")
	a.Stop(syscall.SIGINT)
	b.Promote()
	_, _, fork := b.PromotionPoint()
	wal := filepath.Join(a.Host.DataDir, "pg_wal")
	entries, err := os.ReadDir(wal)
	a.Must(err)
	moved := 0
	for _, e := range entries {
		_, start, ok := pgformat.ParseSegmentName(e.Name(), 16<<20)
		if !ok || start+16<<20 > fork {
			continue
		}
		text, err := os.ReadFile(filepath.Join(wal, e.Name()))
		a.Must(err)
		a.Must(os.WriteFile(filepath.Join(archive, e.Name()), text, 0o644)) //nolint:gosec // PostgreSQL reads it.
		a.Must(os.Remove(filepath.Join(wal, e.Name())))
		a.Must(os.RemoveAll(b.Host.WALPath(e.Name())))
		moved++
	}
	if moved == 0 {
		t.Fatal("no WAL segment ends before the fork")
	}
	client := filepath.Join(archive, "client")
	a.Must(os.WriteFile(client, []byte("cp "+archive+`/"$2" "$3"`), 0o644)) //nolint:gosec // PostgreSQL reads it.
	a.Host.WALClient = "sh " + client
	require.NoError(t, a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, nil, nil))
}

// TestRewindIsRetried makes pg_rewind fail before it changes anything.
func TestRewindIsRetried(t *testing.T) {
	delays := slices.Clone(rebuild.RetryDelays)
	clear(rebuild.RetryDelays)
	t.Cleanup(func() { copy(rebuild.RetryDelays, delays) })
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	detachStandby(b, a)
	a.SQL("CREATE TABLE public.lost ()")
	a.Stop(syscall.SIGINT)
	b.Promote()
	_, _, fork := b.PromotionPoint()
	tools := a.Host.Tools()
	rewindAfterScript := func(script string) (*host.Unfinished, error) {
		a.UseToolsIn(pgtest.ToolsWith(t, tools, "pg_rewind",
			"#!/bin/sh\n"+script+"\nexec "+tools.Path("pg_rewind")+` "$@"`))
		rewindErr := a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, nil, nil)
		a.Host.SetTools(tools)
		l, err := a.State.Read()
		a.Must(err)
		return l.Unfinished, rewindErr
	}

	control := b.Host.DataPath("global", "pg_control") // The source cannot be inspected without this file.
	unfinished, err := rewindAfterScript("mv " + control + " " + control + ".away; exit 1")
	b.Must(os.Rename(control+".away", control))
	require.Error(t, err, "the source fails")
	require.Nil(t, unfinished, "the source fails")
	a.Start()
	a.Stop(syscall.SIGINT)

	unfinished, err = rewindAfterScript("echo no common checkpoint >&2; exit 1")
	require.Error(t, err, "every attempt fails")
	require.NotNil(t, unfinished, "every attempt fails")
	require.Contains(t, unfinished.Error, "no common checkpoint", "every attempt fails")
	a.Must(a.State.Update(func(l *host.LocalState) error { l.Unfinished = nil; return nil }))

	unfinished, err = rewindAfterScript("mkdir " + a.Host.DataPath("failed_once") + " && exit 1")
	require.NoError(t, err, "one attempt fails")
	require.Nil(t, unfinished, "one attempt fails")
	a.Follow(b, pgtest.Epoch(2))
	if pgtest.Value[bool](a, "SELECT to_regclass('public.lost') IS NOT NULL") {
		t.Error("the diverged table still exists")
	}
}

func TestFailedRewindStaysUnfinished(t *testing.T) {
	full.Only(t)
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	b.Must(b.Applier.ClearUpstream(b.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	b.Promote()
	a.Stop(syscall.SIGINT)
	_, _, fork := b.PromotionPoint()
	n := a.Host.Tools()
	const failingScript = `#!/bin/sh
case "$*" in *--dry-run*) exit 0 ;; esac
rm "${1#--target-pgdata=}/postmaster.opts"
echo broke in the middle >&2
exit 1
`
	a.UseToolsIn(pgtest.ToolsWith(t, n, "pg_rewind", failingScript))
	err := a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, nil, nil)
	pgtest.Contains(t, err, "pg_rewind", "broke in the middle")
	a.Host.SetTools(n)
	l, err := a.State.Read()
	a.Must(err)
	if l.Unfinished == nil || !strings.Contains(l.Unfinished.Error, "broke in the middle") {
		t.Errorf("the local state does not record the error: %+v", l.Unfinished)
	}
	_, err = a.Starter.Prepare(a.Ctx())
	require.ErrorIs(t, err, host.ErrUnfinished, "start of a half rewound directory")
	_, isPending := l.PendingRewind()
	require.False(t, isPending)
	require.True(t, l.IsHalfRewound())
	a.Must(a.Cloner.Clone(a.Ctx(), rebuild.Source{Upstream: b.Upstream(a, pgtest.Epoch(2))}, false, nil))
	a.Follow(b, pgtest.Epoch(2))
}

func TestDryRunOfARewindEndsOnceItHasAllWAL(t *testing.T) {
	// A fast shutdown writes a checkpoint after the divergence.
	for signal, lastStep := range map[syscall.Signal]string{
		syscall.SIGQUIT: "source file list", syscall.SIGINT: "need to copy",
	} {
		a := pgtest.Primary(t)
		b := pgtest.Clone(t, a, pgtest.Epoch(1))
		detachStandby(b, a)
		a.SQL("CREATE TABLE public.lost ()")
		a.Stop(signal)
		b.Promote()
		_, _, fork := b.PromotionPoint()
		tools := a.Host.Tools()
		// This dry run prints only the expected line of the real output, and never ends by itself.
		a.UseToolsIn(pgtest.ToolsWith(t, tools, "pg_rewind", `#!/bin/sh
case "$*" in *--dry-run*)
	`+tools.Path("pg_rewind")+` "$@" 2>&1 | grep '`+lastStep+`' >&2
	exec sleep 600
esac
exec `+tools.Path("pg_rewind")+` "$@"`))
		require.NoError(t, a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, nil, nil), lastStep)
	}
}

// TestInterruptedRewindContinues interrupts one rewind in each step that can be repeated.
func TestInterruptedRewindContinues(t *testing.T) {
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	detachStandby(b, a)
	a.SQL("CREATE TABLE public.lost AS SELECT 'only on a' AS who")
	a.Stop(syscall.SIGKILL)
	b.Promote()
	_, _, fork := b.PromotionPoint()
	source := b.Upstream(a, pgtest.Epoch(2))
	a.Must(rebuild.SetWALAside(a.Rewinder, a.Ctx(), fork)) // The first attempt ends after this step.

	tools := a.Host.Tools()
	for _, step := range []struct{ program, condition string }{
		{"postgres", `[ "$1" = --single ]`},
		{"pg_rewind", `echo "$*" | grep -q dry-run`},
		{"pg_rewind", `! echo "$*" | grep -q dry-run`},
	} {
		reached := a.Host.DataPath(".reached")
		a.UseToolsIn(pgtest.ToolsWith(t, tools, step.program, "#!/bin/sh\nif "+step.condition+"; then touch "+reached+
			"; exec sleep 600; fi\nexec "+tools.Path(step.program)+` "$@"`))
		ctx, cancel := context.WithCancel(a.Ctx())
		go func() {
			defer cancel()
			_ = poll.Until(ctx, poll.Interval, func() (bool, error) { return pgtest.Exists(reached), nil })
		}()
		err := a.Rewinder.Rewind(ctx, source, fork, nil, nil)
		cancel()
		a.Host.SetTools(tools)
		require.NoError(t, os.Remove(reached), "%+v was not reached: %v", step, err)
		_, err = a.Starter.Prepare(a.Ctx())
		require.ErrorIs(t, err, host.ErrUnfinished, "start after %+v", step)
	}
	ctx, cancel := context.WithCancel(a.Ctx())
	defer cancel()
	err := a.Rewinder.Rewind(ctx, source, fork, func(context.Context) error { cancel(); return ctx.Err() }, nil)
	require.ErrorIs(t, err, context.Canceled)

	require.NoError(t, a.Rewinder.Rewind(a.Ctx(), source, fork, nil, nil))
	require.Len(t, a.Data.ListSetAsidePaths(), 1)
	require.True(t, savedWALContains(t, a, "only on a"))
	a.Follow(b, pgtest.Epoch(2))
	require.False(t, pgtest.Value[bool](a, "SELECT to_regclass('public.lost') IS NOT NULL"))
}

// TestCrashesInPGRewindDoNotExhaustTheLimit leaves the state of a crash while pg_rewind changes files, several times.
func TestCrashesInPGRewindDoNotExhaustTheLimit(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t, func(c *host.Config) { c.SetAsideLimit = 1 })
	source := sourceFor(p, s)
	s.Must(s.Cloner.Clone(s.Ctx(), source, false, nil))
	s.Must(s.Cloner.Clone(s.Ctx(), source, false, nil))
	unique := s.Data.ListSetAsidePaths()[0]
	for range 2 {
		digest, err := s.Data.DigestFiles()
		s.Must(err)
		s.Must(s.State.Update(func(l *host.LocalState) error {
			pending := host.PendingRewind{Epoch: pgtest.Epoch(1), FilesDigest: digest}
			l.Unfinished = &host.Unfinished{Kind: "rewind", Rewind: pending}
			return nil
		}))
		s.Must(os.Truncate(s.Host.DataPath("PG_VERSION"), 0))
		require.ErrorContains(t, s.Rewinder.Rewind(s.Ctx(), source.Upstream, 0, nil, nil), "has changed files")
		s.Must(s.Cloner.Clone(s.Ctx(), source, false, nil))
		aside := s.Data.ListSetAsidePaths()
		require.Len(t, aside, 2)
		require.Equal(t, unique, aside[0])
	}
}

// TestHalfRewoundDirectoryOfALostSourceIsKept clones a primary that does not descend from the rewind's source.
func TestHalfRewoundDirectoryOfALostSourceIsKept(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t)
	s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil))
	s.Must(s.State.Update(func(l *host.LocalState) error {
		l.Unfinished = &host.Unfinished{Kind: "rewind", HalfRewoundFrom: pgtest.Epoch(7)}
		return nil
	}))
	s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil))
	halfRewound := s.Data.ListSetAsidePaths()[0]
	s.Must(s.Cloner.Clone(s.Ctx(), sourceFor(p, s), false, nil))
	require.DirExists(t, halfRewound)
}

// TestTrimWAL checks that a delayed standby with more WAL than the new primary follows that primary without a rewind,
// and never replays the extra WAL.
func TestTrimWAL(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	next, late := pgtest.Clone(t, p, pgtest.Epoch(1)), pgtest.Clone(t, p, pgtest.Epoch(1))
	alone := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
	late.Host.Parameters["recovery_min_apply_delay"] = "1h"
	late.Follow(p, pgtest.Epoch(1))
	detach := func(s *pgtest.Node) {
		at := p.Observe().Position
		s.Eventually("has everything", func(o pgmanager.Observation) bool { return o.ReceiveLSN >= at })
		s.Must(s.Applier.ClearUpstream(s.Ctx(), alone))
	}
	p.SQL("CREATE TABLE public.t AS SELECT 1 AS a")
	detach(next)
	p.SQL("INSERT INTO public.t VALUES (10)")
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("INSERT INTO public.t VALUES (100)")
	detach(late)
	next.Promote()
	_, parent, fork := next.PromotionPoint()
	next.SQL("INSERT INTO public.t VALUES (1000)")

	pgtest.Contains(t, late.Rewinder.TrimWAL(late.Ctx(), parent, fork), "stop it first")
	late.Stop(syscall.SIGINT)
	c, err := late.Host.ControlData(late.Ctx())
	late.Must(err)
	late.Must(late.Rewinder.TrimWAL(late.Ctx(), parent, c.MinRecoveryEnd-8))
	if aside := late.Data.ListSetAsidePaths(); len(aside) != 0 {
		t.Fatalf("WAL that was already replayed was trimmed: %v", aside)
	}
	late.Must(late.Rewinder.TrimWAL(late.Ctx(), parent, fork))
	late.Start()
	o := late.Eventually("keeps its delay", func(o pgmanager.Observation) bool { return o.ReplayWaits != "" })
	tl, end, err := late.WAL.FindEnd(o.WALProgress())
	require.NoError(t, err)
	require.Equal(t, parent, tl)
	require.Equal(t, fork, end)
	require.Len(t, late.Data.ListSetAsidePaths(), 1)
	late.Host.Parameters["recovery_min_apply_delay"] = "0"
	late.Follow(next, pgtest.Epoch(2))
	at := next.Observe().Position
	late.Eventually("follows the new timeline", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	if sum := pgtest.Value[int64](late, "SELECT sum(a) FROM public.t"); sum != 1001 {
		t.Errorf("the rows add up to %d, want 1001", sum)
	}
}

// TestWALSetAsideNeedsRoom checks that discarded WAL is saved only if it fits. Otherwise repeated rewinds could fill
// the disk that holds the node's local state and the Raft log.
func TestWALSetAsideNeedsRoom(t *testing.T) {
	s := pgtest.NewNode(t)
	_, err := s.Initializer.InitDB(s.Ctx())
	s.Must(err)
	segments, err := filepath.Glob(filepath.Join(s.Host.DataDir, "pg_wal", "0000*"))
	require.NoError(t, err, "pg_wal has no segment")
	require.NotEmpty(t, segments, "pg_wal has no segment")
	// The file is sparse, but a copy would not be. If the space check is broken, a regular file in place of the
	// target directory keeps the copy from filling the disk.
	s.Must(os.Truncate(segments[0], 1<<42))
	base := filepath.Join(s.Host.RunDir, "set-aside")
	s.Must(errors.Join(s.Host.MakeRunDirs(), os.WriteFile(base, nil, 0o600)))
	require.ErrorIs(t, rebuild.SetWALAside(s.Rewinder, s.Ctx(), 0), datadir.ErrNoRoom)
	s.Must(errors.Join(os.Remove(base), os.Truncate(segments[0], 16<<20)))
	s.Must(rebuild.SetWALAside(s.Rewinder, s.Ctx(), 0))
}

// TestRewindToIdlePrimaryAfterSegmentSwitch covers a primary whose last record is a switch, as after archive_timeout.
func TestRewindToIdlePrimaryAfterSegmentSwitch(t *testing.T) {
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	detachStandby(b, a)
	a.SQL("CREATE TABLE public.lost ()")
	a.Stop(syscall.SIGINT)
	b.Promote()
	_, _, fork := b.PromotionPoint()
	b.SQL("CHECKPOINT")
	b.SQL("SELECT pg_switch_wal()")
	catchUp := func(ctx context.Context) error {
		control, err := a.Host.ControlData(ctx)
		require.NoError(t, err)
		const isWritten = "SELECT pg_current_wal_insert_lsn() > '%s'"
		require.True(t, pgtest.Value[bool](b, fmt.Sprintf(isWritten, control.MinRecoveryEnd)),
			"the primary has no record that makes the rewound server consistent")
		return nil
	}
	a.Must(a.Rewinder.Rewind(a.Ctx(), b.Upstream(a, pgtest.Epoch(2)), fork, catchUp, nil))
	a.Follow(b, pgtest.Epoch(2))
	require.True(t, pgtest.Value[bool](a, "SELECT to_regclass('public.lost') IS NULL"))
}
