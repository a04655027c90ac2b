package unlogged_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
	"matriarch/test/harness/pgtest"
)

// createUnlogged makes an unlogged table with 1000 rows, a TOAST table, a sequence and a B-tree index.
func createUnlogged(n *pgtest.Node) {
	n.T.Helper()
	n.SQL("CREATE UNLOGGED TABLE public.u (id serial PRIMARY KEY, p point, v text)")
	n.SQL("ALTER TABLE public.u ALTER v SET STORAGE EXTERNAL")
	n.SQL("INSERT INTO public.u (v) SELECT repeat('x', 3000) FROM generate_series(1, 1000)")
	n.SQL("VACUUM public.u")
}

// promoteWithUnlogged promotes a running standby in the steps that the agent takes.
func promoteWithUnlogged(n *pgtest.Node) {
	n.T.Helper()
	n.Must(n.Server.ReinstateUnlogged(n.Ctx()))
	n.Promote()
	n.Must(n.Unlogged.RemovePreservedLinks())
}

func restart(n *pgtest.Node, stop syscall.Signal) {
	n.T.Helper()
	n.Stop(stop)
	n.Start()
	n.Eventually("has replayed its WAL", func(o pgmanager.Observation) bool { return o.Settled })
}

func expectUnloggedRows(n *pgtest.Node, want int) {
	n.T.Helper()
	if got := pgtest.Value[int](n, "SELECT count(*) FROM public.u WHERE v = repeat('x', 3000)"); got != want {
		n.T.Fatalf("the unlogged table has %d rows, want %d", got, want)
	}
	left, err := filepath.Glob(filepath.Join(n.Host.DataDir, "base", "*", unlogged.PreservedName))
	require.NoError(n.T, err, "preserved files are left")
	require.Empty(n.T, left, "preserved files are left")
	require.False(n.T, n.Unlogged.StoppedAsPrimary(), "preserved files are left")
}

func TestUnloggedRelationsSurviveCleanRestarts(t *testing.T) {
	p := pgtest.Primary(t)
	createUnlogged(p)
	p.SQL("CREATE TABLESPACE other LOCATION " + pgformat.QuoteLiteral(p.MakeDir("other")))
	p.SQL("CREATE UNLOGGED TABLE public.s (p point) TABLESPACE other")
	p.SQL("CREATE INDEX ON public.s USING spgist (p) TABLESPACE other")
	const addPoints = "INSERT INTO public.s SELECT point(random(), random()) FROM generate_series(1, %d)"
	p.SQL(fmt.Sprintf(addPoints, 50000))

	restart(p, syscall.SIGINT)
	promoteWithUnlogged(p)
	expectUnloggedRows(p, 1000)

	// The standby restarts in both ways before its promotion, once with the promotion already prepared.
	restart(p, syscall.SIGINT)
	restart(p, syscall.SIGINT)
	p.Must(p.Server.ReinstateUnlogged(p.Ctx()))
	restart(p, syscall.SIGQUIT)
	p.Must(p.Server.ReinstateUnlogged(p.Ctx()))
	promoteWithUnlogged(p)
	expectUnloggedRows(p, 1000)

	if id := pgtest.Value[int](p, "INSERT INTO public.u DEFAULT VALUES RETURNING id"); id <= 1000 {
		t.Errorf("the sequence returned %d", id)
	}
	p.SQL("SET statement_timeout = '60s'; " + fmt.Sprintf(addPoints, 5000))
	p.SQL(`SET enable_seqscan = off; SET enable_bitmapscan = off; DO $$ BEGIN
		ASSERT (SELECT count(*) FROM public.s WHERE p <@ box '(0,0),(1,1)') = 55000, 'wrong SP-GiST index';
		ASSERT (SELECT count(*) FROM public.u WHERE id > 500) = 501, 'wrong B-tree index'; END $$`)
}

func TestStaleUnloggedContentsNeverReturn(t *testing.T) {
	t.Run("crash just after the promotion", func(t *testing.T) {
		p := pgtest.Primary(t)
		createUnlogged(p)
		restart(p, syscall.SIGINT)
		p.Must(p.Server.ReinstateUnlogged(p.Ctx()))
		p.Promote()
		p.SQL("DELETE FROM public.u WHERE id > 10")
		restart(p, syscall.SIGQUIT)
		promoteWithUnlogged(p)
		expectUnloggedRows(p, 0)
	})
	for _, prepared := range []bool{false, true} {
		t.Run(fmt.Sprintf("another primary in between, promotion prepared: %v", prepared), func(t *testing.T) {
			p := pgtest.Primary(t)
			createUnlogged(p)
			s := pgtest.Clone(t, p, pgtest.Epoch(1))
			restart(p, syscall.SIGINT)
			if prepared { // Otherwise the replay position alone has to expose the stale contents.
				p.Must(p.Server.ReinstateUnlogged(p.Ctx()))
				p.Must(p.Unlogged.DiscardContents())
			}
			s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
			s.Promote()
			s.SQL("CREATE TABLE public.later ()")
			at := s.Observe().CurrentLSN
			p.Follow(s, pgtest.Epoch(2))
			p.Eventually("has the new primary's WAL", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
			promoteWithUnlogged(p)
			expectUnloggedRows(p, 0)
		})
	}
}

func TestListingOfUnloggedTablesDelaysNoPromotion(t *testing.T) {
	p := pgtest.Primary(t)
	createUnlogged(p)
	p.Unlogged.Mu().Lock() // A start or a promotion holds the mutex while it works on the preserved files.
	tables, err := p.Unlogged.ListTables(p.Ctx())
	p.Unlogged.Mu().Unlock()
	require.NoError(t, err)
	require.Len(t, tables, 1)
	require.Equal(t, "public.u", tables[0].Name)

	p.Unlogged.Listing() <- struct{}{} // Another listing is in progress.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if tables, err := p.Unlogged.ListTables(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a second listing gave %v, error %v; want it to wait until its context ends", tables, err)
	}
}

func TestGiSTIndexIsRebuiltAndItsTableSurvives(t *testing.T) {
	p := pgtest.Primary(t)
	createUnlogged(p)
	p.SQL("CREATE INDEX ON public.u USING hash (id)")
	p.SQL("CREATE TABLE public.logged (p point); CREATE INDEX ON public.logged USING gist (p)")
	p.SQL("CREATE TABLESPACE other LOCATION " + pgformat.QuoteLiteral(p.MakeDir("other")))
	p.SQL("CREATE DATABASE maps")
	inMaps := func(sql string) {
		t.Helper()
		p.Must(p.Sessions.InDatabase(p.Ctx(), "run "+sql, "maps", func(c *pgx.Conn) error {
			_, err := c.Exec(p.Ctx(), sql)
			return err
		}))
	}
	const fill = `SET statement_timeout = '60s';
		INSERT INTO public.places SELECT n, point(random(), random()) FROM generate_series(1, 20000) n;
		INSERT INTO public.visits VALUES (1)`
	inMaps(`CREATE UNLOGGED TABLE public.places (id int PRIMARY KEY, p point);
		CREATE INDEX ON public.places USING gist (p) TABLESPACE other;
		CREATE UNLOGGED TABLE public.visits (place int REFERENCES public.places);` + fill)
	for range 2 { // The second restart precedes the rebuild.
		restart(p, syscall.SIGINT)
		promoteWithUnlogged(p)
	}
	expectUnloggedRows(p, 1000)
	const scan = `SET enable_seqscan = off; SET enable_bitmapscan = off; DO $$ BEGIN
		ASSERT (SELECT count(*) FROM public.places WHERE p <@ box '(0,0),(1,1)') = %d, 'wrong GiST index'; END $$`
	const useIndex = "SET enable_seqscan = off; "
	for _, sql := range []string{
		fmt.Sprintf(scan, 20000),
		useIndex + "SET enable_indexscan = off; SELECT id FROM public.places WHERE p <@ box '(0,0),(1,1)'",
		useIndex + "SELECT p FROM public.places ORDER BY p <-> point '(0,0)' LIMIT 1",
		"INSERT INTO public.places VALUES (0, '(0,0)')",
		"UPDATE public.places SET p = '(5,5)' WHERE id = 1",
		"CLUSTER public.places USING places_p_idx",
		"SET zero_damaged_pages = on; INSERT INTO public.places VALUES (0, '(0,0)')",
		"SET zero_damaged_pages = on; " + fmt.Sprintf(scan, 20000),
	} {
		err := p.Sessions.InDatabase(p.Ctx(), "use the index", "maps", func(c *pgx.Conn) error {
			_, err := c.Exec(p.Ctx(), sql)
			return err
		})
		require.Regexp(t, "could not read block|unexpected zero page", err, sql)
		inMaps("VACUUM (ANALYZE, INDEX_CLEANUP on) public.places")
		inMaps("CHECKPOINT")
		inMaps(`DO $$ BEGIN ASSERT pg_relation_size('public.places_p_idx') = 0, 'the index has got pages'; END $$`)
	}

	p.Must(p.Unlogged.RebuildGiSTIndexes(p.Ctx(), func(error) {}))
	inMaps(`DO $$ BEGIN ASSERT EXISTS (TABLE public.visits), 'rows are lost'; END $$`)
	inMaps(fmt.Sprintf(scan, 20000))
	inMaps(strings.Replace(fill, "SELECT n,", "SELECT -n,", 1))
	inMaps(fmt.Sprintf(scan, 40000))

	p.Stop(syscall.SIGINT)
	require.NoError(t, p.Unlogged.RebuildGiSTIndexes(p.Ctx(), nil), "nothing is left to do, so no session is needed")
}

func TestBlockedRebuildDelaysNoOtherIndex(t *testing.T) {
	p := pgtest.Primary(t)
	connect := func(database, sql string) *pgx.Conn {
		c, err := p.Sessions.ConnectToDatabase(p.Ctx(), database)
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close(context.Background()) })
		_, err = c.Exec(p.Ctx(), sql)
		require.NoError(t, err)
		return c
	}
	for _, database := range []string{"a", "b"} {
		p.SQL("CREATE DATABASE " + database)
		connect(database, `CREATE UNLOGGED TABLE public.first (p point); CREATE INDEX ON public.first USING gist (p);
			CREATE UNLOGGED TABLE public.second (LIKE public.first INCLUDING ALL)`)
	}
	restart(p, syscall.SIGINT)
	promoteWithUnlogged(p)
	holder := connect("a", "BEGIN; DROP INDEX public.first_p_idx")
	err := p.Unlogged.RebuildGiSTIndexes(p.Ctx(), func(error) {})
	require.ErrorContains(t, err, "index public.first_p_idx")
	require.ErrorContains(t, err, "lock timeout")
	connect("a", "INSERT INTO public.second VALUES ('(1,1)')")
	connect("b", "INSERT INTO public.first VALUES ('(1,1)')")

	_, err = holder.Exec(p.Ctx(), "ROLLBACK")
	require.NoError(t, err)
	p.Must(p.Unlogged.RebuildGiSTIndexes(p.Ctx(), func(error) {}))
	connect("a", "INSERT INTO public.first VALUES ('(1,1)')")
}

func TestEndlessRebuildsAreReportedAndDelayNoOtherIndex(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL(`CREATE TABLE public.delay AS SELECT 0 seconds;
		CREATE FUNCTION public.slow(p point) RETURNS point IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
			LOOP BEGIN PERFORM pg_sleep(seconds) FROM public.delay; RETURN p;
			EXCEPTION WHEN query_canceled THEN END; END LOOP; END $$;
		CREATE UNLOGGED TABLE public.first AS SELECT point(1, 1) p;` +
		strings.Repeat("CREATE INDEX ON public.first USING gist (public.slow(p));", 4) +
		`CREATE UNLOGGED TABLE public.second (p point); CREATE INDEX ON public.second USING gist (p);
		UPDATE public.delay SET seconds = 3600`)
	restart(p, syscall.SIGINT)
	promoteWithUnlogged(p)
	p.Unlogged.SetRebuildTurn(2 * time.Second)
	var reported atomic.Value
	err := p.Unlogged.RebuildGiSTIndexes(p.Ctx(), func(err error) { reported.Store(err.Error()) })
	require.ErrorContains(t, err, "interrupted in favor of other indexes")
	require.Contains(t, reported.Load(), "index public.first_slow_idx")
	p.SQL("INSERT INTO public.second VALUES ('(1,1)')")

	p.SQL("UPDATE public.delay SET seconds = 3") // That is longer than the first turn.
	p.Must(p.Unlogged.RebuildGiSTIndexes(p.Ctx(), func(error) {}))
}
