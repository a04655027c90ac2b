package pgadapter

import (
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestStall checks that a standby queries its primary only after it has waited for WAL. The answer is valid until the
// standby's position changes.
func TestStall(t *testing.T) {
	var g stall
	at := func(ms int) time.Time { return time.UnixMilli(int64(ms) + 1e6) }
	for _, x := range []struct {
		name  string
		lsn   fsm.LSN
		ms    int
		isDue bool
	}{
		{"the stall has just started", 10, 0, false},
		{"a moment later", 10, 900, false},
		{"after waiting", 10, 1000, true},
		{"not answered yet", 10, 2500, false},
		{"the query has timed out", 10, 7000, true},
		{"at a new position", 20, 7001, false},
		{"after waiting at the new position", 20, 8001, true},
	} {
		if isDue := g.update(other, x.lsn, at(x.ms)); isDue != x.isDue {
			t.Errorf("%s: query is due: %v", x.name, isDue)
		}
	}
	g.recordAnswer(other, 10, true, "", at(8100))
	if g.isWALRemoved {
		t.Error("the answer for an earlier position was recorded")
	}
	g.recordAnswer(third, 20, true, "", at(8100))
	if g.isWALRemoved {
		t.Error("another server's answer was recorded")
	}
	g.recordAnswer(other, 20, true, "", at(8100))
	if !g.isWALRemoved {
		t.Error("the answer was not recorded")
	}
	require.False(t, g.update(other, 20, at(8200)), "the query is repeated too soon, or not at all")
	require.True(t, g.isWALRemoved)
	require.True(t, g.update(other, 20, at(9100)))
	g.update(third, 20, at(9200))
	if g.isWALRemoved {
		t.Error("the previous primary's answer was kept for the next primary")
	}
}

// TestStandbyIsStuckAfterRepeatedAnswers checks that a standby counts as stuck only after several consecutive answers
// that name no cause, all at the same WAL position.
func TestStandbyIsStuckAfterRepeatedAnswers(t *testing.T) {
	var d stallDetector
	conf, o := decide.Conf{Upstream: other}, pgmanager.Observation{Position: 10}
	d.stall.update(other, 10, time.Now())
	expect := func(answers int, isWALRemoved bool, refusal string, want bool) {
		t.Helper()
		for range answers {
			d.stall.recordAnswer(other, 10, isWALRemoved, refusal, time.Now())
		}
		if _, got, _ := d.diagnose(t.Context(), agent.Topology{}, conf, o); got != want {
			t.Errorf("stuck: %t, want %t", got, want)
		}
	}
	expect(stuckAfterAnswers, false, "connection refused", false)
	expect(stuckAfterAnswers, true, "", false)
	expect(stuckAfterAnswers-1, false, "", false)
	expect(1, false, "", true)
	d.server = server{log: slog.New(slog.DiscardHandler), linkSecurity: func() (s fsm.LinkSecurity) { return s }}
	d.queryPrimary(t.Context(), fsm.Node{ID: other, Postgres: "not an address"}, o)
	expect(0, false, "", false)
	expect(stuckAfterAnswers, false, "", true)
	o.Position++
	expect(1, false, "", false)
}

func TestAbandonedTimelineCausesOneRestart(t *testing.T) {
	n := pgtest.NewFakeNode(t)
	d := stallDetector{pg: n.Instance}
	for _, x := range []struct {
		name          string
		fetched       fsm.Timeline // Each timeline forks from timeline 1.
		primary       fsm.Timeline
		started       int64
		settled       bool
		wantAbandoned fsm.Timeline
	}{
		{"the primary's history is missing", 2, 3, 1, true, 0},
		{"restarted without that history, and replaying", 3, 3, 2, false, 0},
		{"waiting", 3, 3, 2, true, 2},
		{"the stop failed", 3, 3, 2, true, 2},
		{"restarted", 3, 3, 3, true, 0},
		{"another promotion", 4, 4, 3, true, 2},
		{"restarted again", 4, 4, 4, true, 0},
	} {
		n.Must(os.WriteFile(n.Host.WALPath(pgformat.HistoryName(x.fetched)), []byte("1\t0/10\tx\n"), 0o600))
		o := pgmanager.Observation{Timeline: 1, Settled: x.settled, PostmasterStart: time.Unix(x.started, 0)}
		if got := d.findAbandonedTimeline(x.primary, o); got != x.wantAbandoned {
			t.Errorf("%s: timeline %d, want %d", x.name, got, x.wantAbandoned)
		}
	}
}

// TestAbandonedTimeline checks that a standby that has fetched only the history file of timeline 3 cannot follow
// timeline 4 until it is restarted. Both timelines fork from timeline 2.
func TestAbandonedTimeline(t *testing.T) {
	// Each case says where timeline 4 forks, compared with timeline 3.
	for _, fork := range []string{"same", "earlier", "later"} {
		t.Run(fork, func(t *testing.T) {
			old := pgtest.Primary(t)
			s := pgtest.Clone(t, old, pgtest.Epoch(1))
			lost, next := pgtest.Clone(t, old, pgtest.Epoch(1)), pgtest.Clone(t, old, pgtest.Epoch(1))
			alone := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
			awaitLog := func(text string) {
				s.Eventually("logs "+text, func(pgmanager.Observation) bool {
					log, _ := os.ReadFile(s.Host.ServerLogFile)
					return strings.Contains(string(log), text)
				})
			}
			expect := func(when string, want fsm.Timeline) {
				t.Helper()
				if got := s.WAL.FindAbandonedTimeline(s.Observe().Timeline, 4); got != want {
					t.Fatalf("%s: abandoned timeline %d, want %d", when, got, want)
				}
			}
			if behind := map[string]*pgtest.Node{"earlier": next, "later": lost}[fork]; behind != nil {
				for _, n := range []*pgtest.Node{s, behind} { // This order leaves s with the least WAL.
					n.Apply(alone)
					n.Eventually("detaches",
						func(o pgmanager.Observation) bool { return o.Receiver == nil && o.Settled })
					old.SQL("SELECT pg_logical_emit_message(true, 'x', 'x')")
					if end := old.Observe().Flushed.LSN; n == s {
						behind.Eventually("catches up",
							func(o pgmanager.Observation) bool { return o.ReplayLSN >= end })
					}
				}
			}
			old.Stop(syscall.SIGINT)

			lost.Apply(alone)
			lost.Promote()
			up := lost.Upstream(s, pgtest.Epoch(2)) // Without a slot, the standby gets the history file but no WAL.
			s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Upstream: &up})
			awaitLog("new target timeline is 3")
			lost.Stop(syscall.SIGQUIT)
			expect("while a restart would choose timeline 3 again", 0)

			next.Apply(alone)
			next.Must(next.WAL.ReserveTimelines([]fsm.Timeline{3}))
			next.Promote()
			next.SQL("CREATE TABLE public.kept AS SELECT 1 AS n")
			_, err := next.Slots.EnsureMembers(next.Ctx(), []string{pgformat.SlotName(s.Member())})
			next.Must(err)
			up = next.Upstream(s, pgtest.Epoch(3))
			s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Upstream: &up})
			awaitLog("new timeline 4 is not a child")
			d := stallDetector{
				pg: s.Instance, log: s.Host.Log, linkSecurity: func() fsm.LinkSecurity { return "" },
			}
			address := net.JoinHostPort(next.Host.Address, strconv.Itoa(next.Host.Port))
			topology := agent.Topology{Members: []fsm.Node{{ID: next.ID, Postgres: address}}}
			s.Eventually("is found stuck", func(o pgmanager.Observation) bool {
				_, isStuck, _ := d.diagnose(t.Context(), topology, decide.Conf{Upstream: next.ID}, o)
				return isStuck && d.findAbandonedTimeline(4, o) == 3
			})

			s.Stop(syscall.SIGINT)
			s.Follow(next, pgtest.Epoch(3))
			end := next.Observe().Flushed.LSN
			s.Eventually("catches up",
				func(o pgmanager.Observation) bool { return o.Timeline == 4 && o.ReplayLSN >= end })
			expect("on the primary's timeline", 0)

			s.Apply(alone)
			s.Promote()
			tl, parent, _ := s.PromotionPoint()
			require.EqualValues(t, 5, tl)
			require.EqualValues(t, 4, parent)
			require.Equal(t, 1, pgtest.Value[int](s, "TABLE public.kept"))
		})
	}
}
