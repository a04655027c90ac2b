package convert

import "testing"

func TestDescribeFailedStatement(t *testing.T) {
	for log, want := range map[string]string{
		`pg_restore: creating DATABASE "shop"
pg_restore: creating USER MAPPING "USER MAPPING app SERVER old"
pg_restore: while PROCESSING TOC:
pg_restore: from TOC entry 3401; 0 0 USER MAPPING USER MAPPING app SERVER old app
pg_restore: error: could not execute query: ERROR:  invalid option "tty"
Command was: CREATE USER MAPPING FOR "app" SERVER "old" OPTIONS (password 'secret', tty '1');
`: `database "shop", USER MAPPING USER MAPPING app SERVER old: invalid option "tty".`,
		`ALTER ROLE "app" WITH LOGIN PASSWORD 'secret';
ALTER ROLE
ALTER ROLE "app" SET "force_parallel_mode" TO 'on';
psql:/d/pg_upgrade_dump_globals.sql:41: ERROR:  unrecognized configuration parameter "force_parallel_mode"
`: `ROLE "app": unrecognized configuration parameter "force_parallel_mode".`,
		"GRANT a TO b;\npsql:/d/globals.sql:4: ERROR:  role \"a\" does not exist\n": `psql: role "a" does not exist.`,
		"2027-01-02 10:00:00 UTC [1] ERROR:  an error in the server's log\n":        "",
	} {
		if got := describeFailedStatement(log); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
