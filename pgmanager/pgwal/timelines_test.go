package pgwal_test

import (
	"math"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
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

// TestSegmentOfKilledPromotionIsIgnored checks the position of a server that was killed in a promotion, after it had
// created the first segment of the new timeline but before it wrote the history file. PostgreSQL ignores that segment.
func TestSegmentOfKilledPromotionIsIgnored(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE TABLE public.kept AS SELECT 1")
	before := p.Observe()
	p.Stop(syscall.SIGQUIT)
	const size = 16 << 20
	path := func(tl fsm.Timeline) string { return p.Host.WALPath(pgformat.SegmentName(tl, before.Position, size)) }
	segment, err := os.ReadFile(path(before.Timeline))
	p.Must(err)
	p.Must(p.Host.ReplaceFile(path(before.Timeline+1), segment))

	p.Start()
	after := p.Eventually("has replayed its WAL", func(o pgmanager.Observation) bool { return o.Settled })
	require.Equal(t, before.Timeline, after.Timeline)
	tl, end, err := p.WAL.FindEnd(after.WALProgress())
	p.Must(err)
	require.Equal(t, before.Timeline, tl)
	require.GreaterOrEqual(t, end, before.Position)

	p.Promote()
	tl, parent, _ := p.PromotionPoint()
	require.Equal(t, []fsm.Timeline{before.Timeline, before.Timeline + 1}, []fsm.Timeline{parent, tl})
	p.SQL("TABLE public.kept")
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
