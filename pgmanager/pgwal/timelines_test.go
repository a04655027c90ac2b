package pgwal_test

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestReserveTimelines checks that a promotion skips the reserved timeline numbers, and that standbys can still follow.
func TestReserveTimelines(t *testing.T) {
	p := pgtest.Primary(t)
	s, u := pgtest.Clone(t, p, pgtest.Epoch(1)), pgtest.Clone(t, p, pgtest.Epoch(1))
	reserved := []fsm.Timeline{3, 4}
	s.Must(s.WAL.ReserveTimelines(reserved))
	s.Stop(syscall.SIGINT) // The server is stopped without a promotion.
	s.Follow(p, pgtest.Epoch(1))

	alone := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
	s.Apply(alone)
	u.Apply(alone)
	p.Stop(syscall.SIGINT)
	for range 2 { // The call is idempotent.
		s.Must(s.WAL.ReserveTimelines(reserved))
	}
	s.Promote()
	if tl, parent, _ := s.PromotionPoint(); tl != 5 || parent != 2 {
		t.Fatalf("timeline %d, from %d", tl, parent)
	}
	s.Must(s.State.SetLineage(map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1), 5: pgtest.Epoch(2)}))
	s.Must(s.Roles.Ensure(s.Ctx()))
	fillSegments(s, 1)
	for range 2 { // After a restart, the standby streams before it has replayed up to the fork again.
		u.Follow(s, pgtest.Epoch(2))
		u.Eventually("reaches the new timeline", func(o pgmanager.Observation) bool { return o.Timeline == 5 })
		u.Stop(syscall.SIGINT)
	}
}

// beginTimeline does the first step of a promotion: it copies the node's last segment to the next timeline. A promotion
// that is killed then leaves no history file.
func beginTimeline(n *pgtest.Node, last pgmanager.Observation) {
	segment, err := os.ReadFile(segmentPath(n, last.Timeline, last.Position))
	n.Must(err)
	n.Must(n.Host.ReplaceFile(segmentPath(n, last.Timeline+1, last.Position), segment))
}

// writeHistory does the second step of a promotion to timeline tl, and returns the name of the history file.
func writeHistory(n *pgtest.Node, tl fsm.Timeline, last pgmanager.Observation) string {
	ancestors, err := os.ReadFile(n.Host.WALPath(pgformat.HistoryName(last.Timeline)))
	n.Must(err)
	history := fmt.Appendf(ancestors, "%d\t%s\tkilled\n", last.Timeline, last.Position)
	n.Must(n.Host.ReplaceFile(n.Host.WALPath(pgformat.HistoryName(tl)), history))
	return pgformat.HistoryName(tl)
}

func readControlData(n *pgtest.Node) pgformat.ControlData {
	control, err := n.Host.ControlData(n.Ctx())
	n.Must(err)
	return control
}

func segmentPath(n *pgtest.Node, tl fsm.Timeline, lsn fsm.LSN) string {
	return n.Host.WALPath(pgformat.SegmentName(tl, lsn, 16<<20))
}

// TestKilledPromotionIsRepeated checks that a server stays on its timeline until its promotion has written the history
// file, and can be promoted again after a crash before that.
func TestKilledPromotionIsRepeated(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE TABLE public.kept AS SELECT 1")
	p.Stop(syscall.SIGQUIT)
	p.Start()
	before := p.Eventually("has replayed its WAL", func(o pgmanager.Observation) bool { return o.Settled })
	beginTimeline(p, before)
	require.Equal(t, before.Timeline, p.Observe().Timeline)
	p.Stop(syscall.SIGQUIT)

	p.Start()
	tl, end, err := p.WAL.FindEnd(p.Observe().WALProgress())
	p.Must(err)
	require.Equal(t, before.Timeline, tl)
	require.Equal(t, before.Position, end)
	p.Promote()
	tl, parent, _ := p.PromotionPoint()
	require.Equal(t, []fsm.Timeline{before.Timeline, before.Timeline + 1}, []fsm.Timeline{parent, tl})
	p.SQL("TABLE public.kept")
}

// TestUsedTimelineKeepsItsSegments checks that WAL is not mistaken for the remains of a killed promotion, although its
// history file is missing.
func TestUsedTimelineKeepsItsSegments(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE TABLE public.kept AS SELECT 1")
	last := p.Observe()
	p.Stop(syscall.SIGQUIT)
	p.Must(os.Remove(p.Host.WALPath(pgformat.HistoryName(last.Timeline))))
	beginTimeline(p, last)

	received := host.LocalState{Flushed: host.FlushRecord{Timeline: last.Timeline + 1}}
	p.Must(p.WAL.RemoveFilesOfKilledPromotion(readControlData(p), received))
	require.FileExists(t, segmentPath(p, last.Timeline+1, last.Position), "a timeline that the server has received")
	p.Must(p.WAL.RemoveFilesOfKilledPromotion(readControlData(p), host.LocalState{}))
	require.FileExists(t, segmentPath(p, last.Timeline, last.Position), "the timeline of pg_control")
	require.NoFileExists(t, segmentPath(p, last.Timeline+1, last.Position))
}

// cloneWithKilledPromotion returns a stopped standby of p whose promotion has only created the new segment, and the
// standby's last observation.
func cloneWithKilledPromotion(t *testing.T, p *pgtest.Node) (*pgtest.Node, pgmanager.Observation) {
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.SQL("CREATE TABLE public.received AS SELECT 1")
	sent := p.Observe().Position
	s.Eventually("has replayed the table", func(o pgmanager.Observation) bool { return o.ReplayLSN >= sent })
	s.Must(s.Applier.ClearUpstream(s.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	before := s.Eventually("is detached", func(o pgmanager.Observation) bool { return o.Receiver == nil && o.Settled })
	s.Stop(syscall.SIGQUIT)
	beginTimeline(s, before)
	return s, before
}

// TestKilledPromotionFollowsAnotherServer lets a server with more WAL use the timeline number of a killed promotion.
func TestKilledPromotionFollowsAnotherServer(t *testing.T) {
	p := pgtest.Primary(t)
	s, before := cloneWithKilledPromotion(t, p)
	p.SQL("CREATE TABLE public.missed AS SELECT 1")
	p.Stop(syscall.SIGQUIT)
	p.Start()
	p.Promote()

	s.Start()
	s.Stop(syscall.SIGQUIT)
	// The standby gets the history file before the missing WAL, as it does from an archive.
	p.Must(p.WAL.CopyHistory(before.Timeline+1, s.Host.WALPath(pgformat.HistoryName(before.Timeline+1))))
	s.Follow(p, pgtest.Epoch(2))
	at := p.Observe().Position
	s.Eventually("has replayed the new timeline", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
}

// TestKilledPromotionLeavesNoHistoryFile kills a promotion between its history file and its first record. The server
// must get the history file of the primary that uses the same timeline number, and not keep its own fork point.
func TestKilledPromotionLeavesNoHistoryFile(t *testing.T) {
	p := pgtest.Primary(t)
	s, before := cloneWithKilledPromotion(t, p)
	name := writeHistory(s, before.Timeline+1, before)
	p.SQL("CREATE TABLE public.missed AS SELECT 1")
	p.Stop(syscall.SIGQUIT)
	p.Start()
	p.Promote()

	recorded := host.LocalState{Lineage: map[fsm.Timeline]fsm.Epoch{before.Timeline + 1: pgtest.Epoch(2)}}
	s.Must(s.WAL.RemoveFilesOfKilledPromotion(readControlData(s), recorded))
	require.FileExists(t, s.Host.WALPath(name), "a timeline that the node has recorded")
	s.Start()
	s.Follow(p, pgtest.Epoch(2))
	at := p.Observe().Position
	s.Eventually("has replayed the new timeline", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	want, err := p.WAL.ReadHistory(before.Timeline + 1)
	p.Must(err)
	got, err := s.WAL.ReadHistory(before.Timeline + 1)
	s.Must(err)
	require.Equal(t, want, got)
}

// TestKilledPromotionAfterReservation checks that a server can start although its killed promotion skipped a number.
func TestKilledPromotionAfterReservation(t *testing.T) {
	s, before := cloneWithKilledPromotion(t, pgtest.Primary(t))
	reserved, chosen := before.Timeline+1, before.Timeline+2
	s.Must(s.WAL.ReserveTimelines([]fsm.Timeline{reserved}))
	s.Must(os.Rename(segmentPath(s, reserved, before.Position), segmentPath(s, chosen, before.Position)))
	name := writeHistory(s, chosen, before)

	s.Start()
	require.NoFileExists(t, s.Host.WALPath(name))
	require.Equal(t, before.Timeline, s.Observe().Timeline)
}

// TestPromotionWithWALKeepsItsFiles kills a promotion after its first record, before pg_control names the new timeline.
// The files must stay even if that record is unreadable.
func TestPromotionWithWALKeepsItsFiles(t *testing.T) {
	p := pgtest.Primary(t)
	p.Stop(syscall.SIGQUIT)
	p.Start()
	before := p.Eventually("has replayed its WAL", func(o pgmanager.Observation) bool { return o.Settled })
	controlFile := filepath.Join(p.Host.DataDir, "global", "pg_control")
	control, err := os.ReadFile(controlFile)
	p.Must(err)
	p.Promote()
	p.Stop(syscall.SIGQUIT)
	p.Must(os.WriteFile(controlFile, control, 0o600))
	segment, err := os.OpenFile(segmentPath(p, before.Timeline+1, before.Position), os.O_WRONLY, 0)
	p.Must(err)
	defer segment.Close()
	_, err = segment.WriteAt(make([]byte, 8), int64(before.Position%(16<<20)))
	p.Must(err)

	p.Must(p.WAL.RemoveFilesOfKilledPromotion(readControlData(p), host.LocalState{}))
	require.FileExists(t, p.Host.WALPath(pgformat.HistoryName(before.Timeline+1)))
	require.FileExists(t, segmentPath(p, before.Timeline+1, before.Position))
}

// TestKilledPromotionWithDistantFork checks that a history file cannot crash the agent with an impossible position.
func TestKilledPromotionWithDistantFork(t *testing.T) {
	p := pgtest.Primary(t)
	o := p.Observe()
	p.Stop(syscall.SIGINT)
	history := fmt.Sprintf("%d\tFFFFFFFF/0\tno reason\n", o.Timeline)
	p.Must(os.WriteFile(p.Host.WALPath(pgformat.HistoryName(o.Timeline+1)), []byte(history), 0o644))
	p.Must(os.Link(segmentPath(p, o.Timeline, o.Position), segmentPath(p, o.Timeline+1, o.Position)))

	p.Must(p.WAL.RemoveFilesOfKilledPromotion(readControlData(p), host.LocalState{}))
	require.FileExists(t, segmentPath(p, o.Timeline, o.Position))
}

// TestTwoPromotionsInOneSegment checks that a standby catches up after it has missed both promotions.
func TestTwoPromotionsInOneSegment(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Stop(syscall.SIGINT)
	p.SQL("CREATE TABLE public.missed AS SELECT 1")
	for range 2 {
		p.Stop(syscall.SIGQUIT) // A clean shutdown would switch to a new segment.
		p.Start()
		p.Promote()
	}
	_, err := p.Server.Maintain(p.Ctx(), true)
	p.Must(err)
	s.Follow(p, pgtest.Epoch(3))
	s.Eventually("reaches the newest timeline", func(o pgmanager.Observation) bool { return o.Timeline == 4 })
}

func TestFindAbandonedTimeline(t *testing.T) {
	const from2, from3, placeholder = "1\t0/10\tx\n2\t0/20\tx\n", "1\t0/10\tx\n2\t0/20\tx\n3\t0/30\tx\n", "# reserved\n"
	for _, tc := range []struct {
		name  string
		files map[fsm.Timeline]string
		want  fsm.Timeline
	}{
		{"a sibling", map[fsm.Timeline]string{3: from2, 4: from2}, 3},
		{"an ancestor", map[fsm.Timeline]string{3: from2, 4: from3}, 0},
		{"a reserved number", map[fsm.Timeline]string{3: placeholder, 4: from2}, 0},
		{"the primary's history is missing", map[fsm.Timeline]string{3: from2}, 0},
		{"a restart would choose a newer timeline", map[fsm.Timeline]string{3: from2, 4: from2, 5: from3}, 0},
		{"a start removes the newer placeholder", map[fsm.Timeline]string{3: from2, 4: from2, 5: placeholder}, 3},
	} {
		n := pgtest.NewFakeNode(t)
		for tl, text := range tc.files {
			n.Must(os.WriteFile(n.Host.WALPath(pgformat.HistoryName(tl)), []byte(text), 0o600))
		}
		if got := n.WAL.FindAbandonedTimeline(2, 4); got != tc.want {
			t.Errorf("%s: timeline %d, want %d", tc.name, got, tc.want)
		}
	}
}

// TestFindAbandonedTimelineIgnoresTheDistance uses a huge timeline number. A compromised primary can claim any
// timeline, and provide a history file for it.
func TestFindAbandonedTimelineIgnoresTheDistance(t *testing.T) {
	const primary = math.MaxUint32 - 1
	n := pgtest.NewFakeNode(t)
	for _, tl := range []fsm.Timeline{primary - 1, primary} {
		n.Must(os.WriteFile(n.Host.WALPath(pgformat.HistoryName(tl)), []byte("1\t0/10\tx\n"), 0o600))
	}
	if got := n.WAL.FindAbandonedTimeline(1, primary); got != primary-1 {
		t.Errorf("timeline %d, want %d", got, primary-1)
	}
}
