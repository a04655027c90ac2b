package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"matriarch/pgmanager/pgconf"
)

// createUnlogged makes an unlogged table with 1000 rows, a TOAST table, a sequence and a B-tree index.
func (n *node) createUnlogged() {
	n.t.Helper()
	n.sql("CREATE UNLOGGED TABLE public.u (id serial PRIMARY KEY, p point, v text)")
	n.sql("ALTER TABLE public.u ALTER v SET STORAGE EXTERNAL")
	n.sql("INSERT INTO public.u (v) SELECT repeat('x', 3000) FROM generate_series(1, 1000)")
	n.sql("VACUUM public.u")
}

// promoteWithUnlogged promotes a running standby in the steps that the agent takes.
func (n *node) promoteWithUnlogged() {
	n.t.Helper()
	n.must(n.ReinstateUnlogged(n.ctx()))
	n.promote()
	n.must(n.RemovePreservedLinks())
}

func (n *node) restart(stop syscall.Signal) {
	n.t.Helper()
	n.end(stop)
	n.start()
	n.eventually("has replayed its WAL", func(o Observation) bool { return o.Settled })
}

func (n *node) expectUnloggedRows(want int) {
	n.t.Helper()
	if got := value[int](n, "SELECT count(*) FROM public.u WHERE v = repeat('x', 3000)"); got != want {
		n.t.Fatalf("the unlogged table has %d rows, want %d", got, want)
	}
	left, err := filepath.Glob(filepath.Join(n.cfg.DataDir, "base", "*", preservedName))
	if err != nil || len(left) > 0 || n.StoppedAsPrimary() {
		n.t.Fatalf("preserved files are left: %v, %v", left, err)
	}
}

func TestUnloggedRelationsSurviveCleanRestarts(t *testing.T) {
	p := primary(t)
	p.createUnlogged()
	p.sql("CREATE TABLESPACE other LOCATION " + pgconf.QuoteLiteral(p.folder("other")))
	p.sql("CREATE UNLOGGED TABLE public.g (p point) TABLESPACE other")
	p.sql("CREATE INDEX ON public.g USING gist (p) TABLESPACE other")
	const addPoints = "INSERT INTO public.g SELECT point(random(), random()) FROM generate_series(1, %d)"
	p.sql(fmt.Sprintf(addPoints, 50000))

	p.restart(syscall.SIGINT)
	p.promoteWithUnlogged()
	p.expectUnloggedRows(1000)

	// The standby restarts in both ways before its promotion, once with the promotion already prepared.
	p.restart(syscall.SIGINT)
	p.restart(syscall.SIGINT)
	p.must(p.ReinstateUnlogged(p.ctx()))
	p.restart(syscall.SIGQUIT)
	p.must(p.ReinstateUnlogged(p.ctx()))
	p.promoteWithUnlogged()
	p.expectUnloggedRows(1000)

	if id := value[int](p, "INSERT INTO public.u DEFAULT VALUES RETURNING id"); id <= 1000 {
		t.Errorf("the sequence returned %d", id)
	}
	p.sql("SET statement_timeout = '60s'; " + fmt.Sprintf(addPoints, 5000))
	p.sql(`SET enable_seqscan = off; SET enable_bitmapscan = off; DO $$ BEGIN
		ASSERT (SELECT count(*) FROM public.g WHERE p <@ box '(0,0),(1,1)') = 55000, 'wrong GiST index';
		ASSERT (SELECT count(*) FROM public.u WHERE id > 500) = 501, 'wrong B-tree index'; END $$`)
}

func TestStaleUnloggedContentsNeverReturn(t *testing.T) {
	t.Run("crash just after the promotion", func(t *testing.T) {
		p := primary(t)
		p.createUnlogged()
		p.restart(syscall.SIGINT)
		p.must(p.ReinstateUnlogged(p.ctx()))
		p.promote()
		p.sql("DELETE FROM public.u WHERE id > 10")
		p.restart(syscall.SIGQUIT)
		p.promoteWithUnlogged()
		p.expectUnloggedRows(0)
	})
	for _, prepared := range []bool{false, true} {
		t.Run(fmt.Sprintf("another primary in between, promotion prepared: %v", prepared), func(t *testing.T) {
			p := primary(t)
			p.createUnlogged()
			s := clone(t, p, epoch(1))
			p.restart(syscall.SIGINT)
			if prepared { // Otherwise the replay position alone has to expose the stale contents.
				p.must(p.ReinstateUnlogged(p.ctx()))
				p.must(p.DiscardUnloggedContents())
			}
			s.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
			s.promote()
			s.sql("CREATE TABLE public.later ()")
			at := s.answer().CurrentLSN
			p.follow(s, epoch(2))
			p.eventually("has the new primary's WAL", func(o Observation) bool { return o.ReplayLSN >= at })
			p.promoteWithUnlogged()
			p.expectUnloggedRows(0)
		})
	}
}

func TestListingOfUnloggedTablesDelaysNoPromotion(t *testing.T) {
	p := primary(t)
	p.createUnlogged()
	p.unloggedMu.Lock() // A start or a promotion holds the mutex while it works on the preserved files.
	tables, err := p.UnloggedTables(p.ctx())
	p.unloggedMu.Unlock()
	if err != nil || len(tables) != 1 || tables[0].Name != "public.u" {
		t.Errorf("tables %v, error %v; want public.u", tables, err)
	}

	p.unloggedListing <- struct{}{} // Another listing is under way.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if tables, err := p.UnloggedTables(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a second listing gave %v, error %v; want it to wait until its context ends", tables, err)
	}
}
