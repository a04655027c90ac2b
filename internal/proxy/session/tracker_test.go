package session

import (
	"bufio"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/internal/proxy/wire"
	"matriarch/test/harness/pgserver"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

func startServer(t *testing.T) *pgserver.Server {
	server := pgserver.New(t, pgserver.Login{User: "postgres", Password: "secret"})
	server.Copy(func(*pgserver.Server) {})
	server.Start()
	return server
}

func startBackend(t *testing.T) backend { return connectBackend(t, startServer(t)) }

func connectBackend(t *testing.T, server *pgserver.Server) backend {
	client := server.Session("postgres").PgConn()
	// After a slow write, pgx reads in the background. Without SyncConn, that read could take the first response.
	if err := client.SyncConn(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn := client.Conn()
	if err := conn.SetDeadline(time.Now().Add(2 * time.Minute)); err != nil {
		t.Fatal(err)
	}
	return backend{in: bufio.NewReader(conn), out: conn, onAsync: func(wire.Message) error { return nil }}
}

func TestPrefetchedCatalogCountsOnlyWhenThePrimaryHasIt(t *testing.T) {
	b := startBackend(t)
	var tracker Tracker
	if err := tracker.prefetchCatalog(b); err != nil || len(tracker.recordedAt) > 0 {
		t.Fatalf("got the error %v and the checksums %v", err, tracker.recordedAt)
	}
	catalog, checksum, err := tracker.refreshCatalog(b)
	if err != nil || catalog != tracker.prefetched.Catalog || !tracker.hasRecordedSince(checksum, time.Time{}) {
		t.Errorf("the prefetched catalog was not used and recorded; the error is %v", err)
	}
	if tracker.hasRecordedSince(checksum, time.Now()) {
		t.Error("an earlier read counts for a later login")
	}
}

func TestLoginDuringASlowCheckNeedsItsOwnChecksumRecorded(t *testing.T) {
	b := startBackend(t)
	s := &Session{tracker: new(Tracker), fromServer: b.in, server: Server{Conn: b.out.(net.Conn)}}
	slow, _ := s.tracker.tryBeginCheck(s.user, time.Now(), 0)
	err := s.checkDefinitionsAtLogin()
	slow.hasSucceeded = true
	if slow.finish(time.Now()); err != nil || s.areLoginDefinitionsRecorded() {
		t.Fatalf("the slow check counts for the session; the error is %v", err)
	}
	if _, _, err = s.tracker.refreshCatalog(b); err != nil || !s.areLoginDefinitionsRecorded() {
		t.Errorf("a read of the same definitions does not count; the error is %v", err)
	}
}

func TestChecksumChangesWithEachKindOfDefinition(t *testing.T) {
	b := startBackend(t)
	var previous string
	for sql := range strings.Lines(`CREATE TABLE parent (n int)
		CREATE TABLE child (n int)
		ALTER TABLE child INHERIT parent
		ALTER TABLE child RENAME TO t
		CREATE FUNCTION f(t) RETURNS int RETURN 1
		CREATE OR REPLACE FUNCTION f(t) RETURNS int RETURN 2
		COMMENT ON FUNCTION f IS 'matriarch: no session state'
		CREATE CAST (t AS int) WITH FUNCTION f
		CREATE OPERATOR ! (FUNCTION = f, RIGHTARG = t)
		CREATE RULE r AS ON DELETE TO t DO NOTHING
		CREATE POLICY p ON t USING (true)
		ALTER TABLE t ALTER n SET DEFAULT 1
		ALTER TABLE t ADD CHECK (n > 0)
		CREATE TRIGGER t BEFORE UPDATE ON t FOR ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
		CREATE DOMAIN d int
		CREATE FUNCTION e() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'
		CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION e()
		CREATE EXTENSION pg_trgm
		ALTER EXTENSION pg_trgm DROP FUNCTION show_trgm
		CREATE FUNCTION pg_temp.g() RETURNS int RETURN 1 -- no change
		COMMENT ON FUNCTION pg_temp.g IS 'matriarch: no session state' -- no change
		TRUNCATE t -- no change
		CREATE TEMP TABLE scratch (n serial PRIMARY KEY) -- no change
		CREATE CAST (scratch AS int) WITH INOUT -- no change
		CREATE CAST (int AS scratch) WITH INOUT -- no change
		DROP FUNCTION f CASCADE`) {
		if _, err := b.query(newQuery(sql)); err != nil {
			t.Fatal(sql, err)
		}
		checksum, err := readChecksum(b)
		if err != nil || (checksum == previous) != strings.Contains(sql, "no change") {
			t.Errorf("%s: got %q after %q, and the error %v", sql, checksum, previous, err)
		}
		previous = checksum
	}
}

func TestChecksKeepTheirBudget(t *testing.T) {
	const duration, total = 10 * time.Millisecond, 1000 * time.Second
	var tracker Tracker
	var spent time.Duration
	for elapsed := time.Duration(0); elapsed < total; elapsed += duration {
		now := time.Unix(0, 0).Add(elapsed)
		if check, isNew := tracker.tryBeginCheck("app", now, 0); isNew {
			if _, isNew = tracker.tryBeginCheck("app", now, 0); isNew {
				t.Fatal("two checks run at once")
			}
			check.finish(now.Add(duration))
			spent += duration
		}
	}
	if _, isNew := tracker.tryBeginCheck("other", time.Unix(0, 0), 0); !isNew {
		t.Error("one role has used the budget of another")
	}
	if want := maxCheckBurst + total/budgetRefillRatio; (spent - want).Abs() > duration {
		t.Errorf("the checks took %v, want %v", spent, want)
	}
}

func TestUnusedTrackersAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var all Trackers
		for _, name := range []string{"missing", "unused", "used"} {
			tracker, release := all.Acquire(0, name)
			if name != "missing" {
				tracker.tryBeginCheck("app", time.Now(), 0)
			}
			release()
		}
		all.Acquire(0, "used")
		for _, want := range []int{2, 1} {
			synctest.Wait()
			all.mu.Lock()
			if len(all.entries) != want {
				t.Errorf("got %v, want %d databases", all.entries, want)
			}
			all.mu.Unlock()
			time.Sleep(trackerRetention)
		}
	})
}

func TestOverdueCheckDoesNotBlockItsRole(t *testing.T) {
	var tracker Tracker
	stuck, _ := tracker.tryBeginCheck("app", time.Now(), 0)
	if _, isNew := tracker.tryBeginCheck("app", stuck.began.Add(2*overdueAfter), 0); !isNew {
		t.Error("no check may begin")
	}
}

func TestSkippedCheckRunsLater(t *testing.T) {
	var tracker Tracker
	now := time.Now()
	check, _ := tracker.tryBeginCheck("app", now, 0)
	tracker.tryBeginCheck("app", now, 0)
	for _, want := range []bool{true, false} {
		var isNew bool
		check.hasSucceeded = true
		check.finish(now)
		if check, isNew = tracker.tryBeginCheck("app", now, checkInterval); isNew != want {
			t.Fatalf("a periodic check begins: %t", isNew)
		}
	}
}

func TestLoginWithoutBudgetStillNoticesAChange(t *testing.T) {
	b, tracker := startBackend(t), new(Tracker)
	slow, _ := tracker.tryBeginCheck("", time.Now().Add(-2*checkInterval), 0)
	_, _, err := tracker.refreshCatalog(b)
	slow.hasSucceeded = err == nil
	slow.finish(time.Now())
	for _, sql := range []string{"SELECT", "CREATE FUNCTION f() RETURNS int RETURN 1"} {
		tracker.latestConfirmedAt = slow.began
		s := &Session{tracker: tracker, fromServer: b.in, server: Server{Conn: b.out.(net.Conn)}}
		if _, err = b.query(newQuery(sql)); err == nil {
			err = s.checkDefinitionsAtLogin()
		}
		if got := s.areLoginDefinitionsRecorded(); err != nil || got != (sql == "SELECT") {
			t.Errorf("after %s: got %t, and the error %v", sql, got, err)
		}
	}
	_, _ = b.query(newQuery("CREATE TABLE t ()"))
	want, _ := readChecksum(b)
	if got, err := tracker.getRecentChecksum(b); err != nil || got != want {
		t.Errorf("a login after a second change got the checksum %q and the error %v, want %q", got, err, want)
	}
}
