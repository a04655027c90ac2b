package session

import (
	"bufio"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/internal/proxy/wire"
	"matriarch/test/harness/pgserver"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

func TestChecksumChangesWithEachKindOfDefinition(t *testing.T) {
	server := pgserver.New(t, pgserver.Login{User: "postgres", Password: "secret"})
	server.Copy(func(*pgserver.Server) {})
	server.Start()
	conn := server.Session("postgres").PgConn().Conn()
	b := backend{in: bufio.NewReader(conn), out: conn, onAsync: func(wire.Message) error { return nil }}
	var previous string
	for sql := range strings.Lines(`CREATE TABLE parent (n int)
		CREATE TABLE child (n int)
		ALTER TABLE child INHERIT parent
		ALTER TABLE child RENAME TO t
		CREATE FUNCTION f(t) RETURNS int RETURN 1
		CREATE OR REPLACE FUNCTION f(t) RETURNS int RETURN 2
		COMMENT ON FUNCTION f IS 'x'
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
		TRUNCATE t -- no change
		CREATE TEMP TABLE scratch (n int) -- no change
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

func TestChecksAtLoginKeepTheirBudget(t *testing.T) {
	const duration, total = 10 * time.Millisecond, 1000 * time.Second
	var d Database
	var spent time.Duration
	for elapsed := time.Duration(0); elapsed < total; elapsed += duration {
		now := time.Unix(0, 0).Add(elapsed)
		if _, mayCheck := d.beginCheck(now); mayCheck {
			if _, mayCheck = d.beginCheck(now); mayCheck {
				t.Fatal("two checks run at once")
			}
			d.endCheck(duration)
			spent += duration
		}
	}
	if want := maxCheckBurst + total/checkCostFactor; (spent - want).Abs() > duration {
		t.Errorf("the checks took %v, want %v", spent, want)
	}
}

func TestUnusedDatabasesAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var all Databases
		for _, name := range []string{"missing", "unused", "used"} {
			d, release := all.Acquire(0, name)
			if name != "missing" {
				d.beginCheck(time.Now())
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
			time.Sleep(databaseRetention)
		}
	})
}
