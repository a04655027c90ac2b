package sqlscan

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func inBlock(statement string) string { return "DO $b$BEGIN " + statement + "; END$b$" }

const incomplete = "incomplete"

// scanCases maps the names of the parameters, or else incomplete, to texts with that result.
var scanCases = map[string][]string{
	"": {
		"UPDATE t SET seed = 1.5, b = 2 OFFSET 2.0", "SELECT /* /* */ SET a.b = 1 */ 1 -- SET a.b = 1",
		"SELECT set_config(x, f(1, 2), true), set_config(x, '', ('true'::boolean))", "EXECUTE p(1)",
		"SELECT current_setting('work_mem'), current_setting('request.x-real-ip'), current_setting(x)",
		"SELECT 1\x00; SET a.b = 1", "SELECT 'x", "SELECT $a$x", "SELECT ST_DWithin(t.a, t.b, 1.5) FROM s.t",
		"INSERT INTO notes VALUES ('Call pg_catalog.set_config(x, y, false).')", inBlock("EXECUTE q"),
		inBlock("EXECUTE 'UPDATE ' || t || ' SET ' || c || ' = 1'"),
		inBlock("EXECUTE concat('UPDATE ', t, ' SET ', c)"),
		inBlock("EXECUTE format('UPDATE %I SET %I = 1', t, c)"),
		inBlock("EXECUTE format('UPDATE t '\n'SET %I = 1', c)"),
		inBlock("EXECUTE 'UPDATE t ' || format('SET %I = $1', c) USING v"),
		inBlock("EXECUTE 'UPDATE t ' || format('SET %I = %L WHERE id = 1', c, v)"),
		inBlock("EXECUTE concat_ws(' ', 'UPDATE', t, 'SET', c)"),
		inBlock("EXECUTE 'SET ROLE ' || r"), inBlock("EXECUTE format('SET search_path TO %I', s)"),
		inBlock("EXECUTE format('SET LOCAL %I = %L', n, v)"), inBlock("RAISE NOTICE 'set % to %', a, b"),
		inBlock("EXECUTE format('SELECT set_config(%L, %L, %L)', 'search_path', p, 'false')"),
		inBlock("EXECUTE format('SELECT set_config(%L, %L, true)', n, v)"),
		"SELECT 'SET', 'SET NULL', 'Set the table.', 'settings', x LIKE 'set %'",
		"INSERT INTO notes VALUES ('Set up.'), ('Set $5 aside', 'Set {it}', 'SET a.b')",
		inBlock("RAISE 'no tenant' USING HINT = 'SET app.tenant_id', ERRCODE = '42501'; EXECUTE q"),
		inBlock("EXECUTE 'UPDATE t ' || format('SET %I = %L', c, v)"),
		inBlock("q := 'UPDATE ' || t; q := q || ' SET ' || c; q := q || format('SET %I = 1', c); EXECUTE q"),
		inBlock("EXECUTE 'INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE' || ' SET ' || c"),
		inBlock("EXECUTE 'WITH u AS (UPDATE ' || t || ' SET ' || c"),
		inBlock("EXECUTE 'ALTER TABLE ' || t || ' SET ' || o"),
	},
	"a.b": {
		"SELECT 1; set SESSION A.b TO 2", `SET /* x */ "a" . "b" = 1`, `SET"a.b"=1`, "SET LOCAL a.b = 1",
		`SELECT E'\'', '\', "'", $a$ $$ $a $ab$ $a$, a$$; SET a.b = 1`,
		`SELECT pg_catalog."set_config"(('a.b')::text, x, false)`, "SELECT current_setting($$a.b$$, true)",
		"SELECT set_config('work_mem', set_config('a.b', '1', false), true)", `DO E'BEGIN\nSET a.b = 1; END'`,
		"DO LANGUAGE 'plpgsql' 'BEGIN PERFORM set_config(''a.b'', x, false); END'",
		"CREATE OR REPLACE PROCEDURE pg_temp.p() LANGUAGE sql AS 'SET a.b = 1'",
		"SELECT set_config(CAST('a.b' AS text), '', false)", inBlock("IF x > 1. THEN SET a.b = 1; END IF"),
		inBlock("EXECUTE format('SET a.b = %L', v)"), "SELECT run('SET a.b = 1')",
		inBlock("EXECUTE format('SET %s = %L', 'a.b', v)"),
	},
	"session.id":           {"SET session.id = 1", "SET SESSION session.id = 1"},
	"dynamic_library_path": {"SET dynamic_library_path = ''"},
	incomplete: {
		"SELECT set_config(x, 'v', false)", "SELECT set_config('a.' || x, 'v', false)", "SET a.\xe4 = 1",
		"SELECT set_config(x, 'v', true AND y)", "SELECT set_config('a.bc'::varchar(3), 'v', false)",
		"SELECT set_config(x, ARRAY[true, true, true]::text, false)", `SELECT set_config(U&'a\002eb', '', false)`,
		`SELECT set_config(E'a\056b', '', false)`, "SELECT set_config('a.b'\n'c', '', false)",
		inBlock("PERFORM set_config($1, 'v', false)"), strings.Repeat("set_config(", 1000),
		inBlock("EXECUTE format('SET %s = %L', n, v)"), inBlock("EXECUTE format('set session a.%I to %L', n, v)"),
		inBlock("EXECUTE format('SET %s.%s = 1', 'a', n)"), inBlock("EXECUTE format('SET %s = %L', 'a.' || n, v)"),
		inBlock("EXECUTE 'SELECT set_config(''a.' || n || ''', $1, false)' USING v"),
		inBlock("EXECUTE format('SELECT set_config(''a.%s'', %L, false)', n, v)"),
		inBlock("q := 'RESET ROLE; SET ' || n"), inBlock(`EXECUTE 'SET "a.b_' || n || '" = 1'`),
		inBlock("EXECUTE format($$ SET %1$s = 1 $$, n)"), `DO $$plpy.execute(f"SET {n} = 1")$$`,
		inBlock("EXECUTE format('SELECT set_config(%L, %L, false)', n, v)"), "SELECT run('SET ' || n) FROM t",
		inBlock("EXECUTE 'SELECT set_config($1, $2, false)' USING n, v"), inBlock("EXECUTE 'SET' || ' ' || n"),
		inBlock("EXECUTE format('%s a.%I = %L', CASE WHEN l THEN 'SET LOCAL' ELSE 'SET' END, n, v)"),
		inBlock("q := concat_ws(' ', 'set session', n, 'TO', v); EXECUTE q"),
		inBlock("EXECUTE 'SELECT set_config(' || quote_literal(n) || ', 1, false)'"),
		"CREATE FUNCTION pg_temp.f(n text) RETURNS text LANGUAGE sql AS 'SELECT set_config(n, n, false)'",
		inBlock("q := q || 'SET app.' || k || ' = ' || quote_literal(v); EXECUTE q"),
		inBlock("q := q || 'SET ' || k; EXECUTE q"), inBlock("q := 'SET app.'; EXECUTE q || k"),
		inBlock("q := 'UPDATE ' || t; q := q || 'SET app.' || k"), inBlock("q := 'UPDATE ' || t || '; SET ' || k"),
		inBlock("q := 'UPDATE t SET a = 1;'; q := q || 'SET ' || k"), "SELECT run(concat('SET app.', k))",
		inBlock("EXECUTE 'ALTER TABLE t ADD c int'; EXECUTE format('SET %s = 1', n)"),
		inBlock("IF TG_OP = 'UPDATE' THEN q := format('SET %s = 1', n); END IF"),
		inBlock("RAISE NOTICE 'x'; PERFORM run(format('SET %s = 1', n))"), `DO $$spi_exec_query("SET $n = 1")$$`,
	},
}

func TestScanFindsNames(t *testing.T) {
	for want, texts := range scanCases {
		for _, sql := range texts {
			var p Parameters
			p.Scan([]byte(sql), nil)
			got := strings.Join(slices.Sorted(maps.Keys(p.Names)), " ")
			if p.IsIncomplete {
				got = incomplete
			}
			if got != want {
				t.Errorf("%.100s: got %q, want %q", sql, got, want)
			}
		}
	}
}

func TestScanReturnsTheBindParametersThatAreNames(t *testing.T) {
	var p Parameters
	got := p.Scan([]byte("SELECT set_config($3::text, $1, false), set_config($2, $1, true)"), nil)
	if !slices.Equal(got, []int{3}) || p.IsIncomplete {
		t.Errorf("got %v and %+v", got, p)
	}
}

func TestConstantsThatLookLikeNamesAreGuesses(t *testing.T) {
	var p Parameters
	p.Scan([]byte(`SELECT f('App.Tenant', '1.5', 'a@b.c', 'The end.', 'a.'), t.c`), nil)
	if !maps.Equal(p.Guesses, map[string]bool{"app.tenant": true}) {
		t.Errorf("got %v", p.Guesses)
	}
	for i := range 2 * maxNames {
		p.Guess(fmt.Append(nil, "host.example", i))
	}
	if len(p.Guesses) != maxNames || p.IsIncomplete {
		t.Errorf("%d guesses are recorded; incomplete: %t", len(p.Guesses), p.IsIncomplete)
	}
}

func TestNumberOfNamesIsBounded(t *testing.T) {
	var p Parameters
	for i := range 2 * maxNames {
		p.Add(fmt.Sprint("a.b", i))
	}
	if len(p.Names) != maxNames || !p.IsIncomplete {
		t.Errorf("%d names are recorded; incomplete: %t", len(p.Names), p.IsIncomplete)
	}
}

// FuzzScan checks that the result does not depend on how the input is split.
func FuzzScan(f *testing.F) {
	for _, texts := range scanCases {
		for _, sql := range texts {
			f.Add([]byte(sql[:min(len(sql), 500)]))
		}
	}
	f.Fuzz(func(t *testing.T, sql []byte) {
		var whole, split Parameters
		want := whole.Scan(sql, nil)
		got := split.Scan(nil, func() (part []byte) {
			part, sql = sql[:min(1, len(sql))], sql[min(1, len(sql)):]
			return part
		})
		if !slices.Equal(got, want) || !reflect.DeepEqual(split, whole) {
			t.Errorf("got %v and %+v, want %v and %+v", got, split, want, whole)
		}
	})
}

func BenchmarkScan(b *testing.B) {
	sql := []byte("UPDATE pgbench_accounts SET abalance = abalance + -1234 WHERE aid = 567890 AND filler <> 'text';")
	var p Parameters
	for b.SetBytes(int64(len(sql))); b.Loop(); {
		p.Scan(sql, nil)
	}
}

func TestOnlyCertainLevelsShowWarnings(t *testing.T) {
	for sql, want := range map[string]bool{
		"SET client_min_messages TO 'warning'": false, "SET LOCAL client_min_messages = DEBUG1": false,
		"SET client_min_messages TO DEFAULT": false, "SHOW client_min_messages": false,
		"SELECT set_config('client_min_messages', 'warning', false)": false,
		"SELECT set_config('client_min_messages', notice, false)":    true,
		"set Client_Min_Messages = ERROR":                            true,
		"SELECT 1; SET LOCAL client_min_messages TO 'panic'":         true,
		"SELECT set_config('client_min_messages', $1, true)":         true,
		inBlock("SET client_min_messages = error"):                   true,
		"SELECT set_config($1, $2, true)":                            false, // The caller looks at the Bind.
		"SELECT set_config(k, v, false) FROM settings":               true,
		inBlock("EXECUTE format('SET %s = %L', n, v)"):               true,
		"SELECT set_config('app.' || $1, $2, true)":                  false,
		"SELECT set_config('role', $1, true)":                        false,
		"SELECT set_config($1, $2, false)":                           false, // The caller passes the name to Add.
	} {
		var p Parameters
		p.Scan([]byte(sql), nil)
		if p.MayHideWarnings != want {
			t.Errorf("%s: got %t", sql, p.MayHideWarnings)
		}
	}
}
