package sqlscan

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func inBlock(statement string) string { return "DO $b$BEGIN " + statement + "; END$b$" }

// scanCases maps a risk, or else the names of the parameters, to texts with that result.
var scanCases = map[Risk][]string{
	"": {
		"UPDATE t SET seed = 1.5, a.b = 2 OFFSET 2.0", "SELECT 'SET a.b = 1; LOAD ''x''', $$setseed(1)$$ -- setseed",
		"SELECT /* /* */ setseed(1) */ load FROM t", "INSERT INTO t VALUES ('x') ON CONFLICT DO UPDATE SET a = ''''",
		"SELECT set_config(x, f(1, 2), true), set_config(x, '', ('true'::boolean))", "EXECUTE p(1)",
		"SELECT current_setting('dynamic_library_path'), current_setting('request.x-real-ip'), current_setting(x)",
		"SELECT 1\x00; LOAD 'x'", "CREATE FUNCTION f(language text) RETURNS int AS 'SELECT 1' LANGUAGE sql",
		inBlock("EXECUTE format('INSERT INTO %I.%2$I (a) VALUES (%L %% 2)', s, t, v) USING x"),
		inBlock("EXECUTE 'SET ROLE ' || pg_catalog.quote_ident(r)"), inBlock("EXECUTE format('SET LOCAL %I = 1', x)"),
		inBlock("EXECUTE format('CREATE TABLE s.%I (a int); CREATE UNIQUE INDEX ON %I (a)', t, t)"),
		inBlock("CREATE TRIGGER t AFTER INSERT ON t EXECUTE FUNCTION f(); GRANT EXECUTE ON FUNCTION f TO r"),
		inBlock("PERFORM t.execute FROM t"),
	},
	"a.b": {
		"SELECT 1; set SESSION A.b TO 2", `SET /* x */ "a" . "b" = 1`, `SET"a.b"=1`, "RESET a.b",
		`SELECT E'\'', '\', "'", $a$ $$ $a $ab$ $a$, a$$; SET a.b = 1`, "SELECT E''\n'\\''; SET a.b = 1",
		`SELECT pg_catalog."set_config"(('a.b')::text, x, false)`, "SELECT current_setting($$a.b$$, true)",
		"SELECT set_config('work_mem', set_config('a.b', '1', false), true)", `DO E'BEGIN\nSET a.b = 1; END'`,
		"DO LANGUAGE 'plpgsql' 'BEGIN PERFORM set_config(''a.b'', x, false); END'",
		"CREATE OR REPLACE PROCEDURE pg_temp.p() LANGUAGE sql AS 'SET a.b = 1'",
		"SELECT set_config(CAST('a.b' AS text), '', false)", inBlock("IF x > 1. THEN SET a.b = 1; END IF"),
		inBlock("IF x THEN SET a.b = 1; END IF"), inBlock("EXECUTE 'SE' || 'T a.b = ' || quote_literal(v)"),
	},
	"session.id":           {"SET session.id = 1", "SET SESSION session.id = 1"},
	"dynamic_library_path": {"SET dynamic_library_path = ''"},
	ComputedName: {
		"SELECT set_config(x, 'v', false)", "SELECT set_config('a.' || x, 'v', false)", "SET a.\xe4 = 1",
		"SELECT set_config(x, 'v', true AND y)", "SELECT set_config('a.bc'::varchar(3), 'v', false)",
		"SELECT set_config(x, ARRAY[true, true, true]::text, false)", `SET U&"a\002eb" = 1`,
		`SELECT set_config(E'a\056b', '', false)`, "SELECT set_config('a.b'\n'c', '', false)",
		inBlock("PERFORM set_config($1, 'v', false)"), inBlock("EXECUTE format('SET a.%I = 1', x)"),
		inBlock("EXECUTE format('SELECT set_config(%L, %L, false)', x, y)"),
		inBlock("SELECT set_config INTO x ('a.b', '1', false)"),
	},
	DynamicSQL: {
		inBlock("EXECUTE q"), inBlock("RETURN QUERY EXECUTE 'SELECT ' || x"), inBlock("EXECUTE format(q, 1)"),
		inBlock("EXECUTE format('SELECT %s', x)"), inBlock("EXECUTE format('SELECT ' || x)"),
		inBlock("EXECUTE format('SELECT 1') || x"), inBlock("EXECUTE format('SELECT %I(0)', f)"),
		inBlock("EXECUTE format('SELECT FROM a JOIN b ON s.%I(0)', f)"),
		inBlock("EXECUTE format('SELECT (0.5).abs.%I', f)"), inBlock("EXECUTE format('SELECT $1.%I', f) USING x"),
		inBlock("EXECUTE format('SELECT (0.5).%I', f)"), inBlock("EXECUTE format('SELECT (x).begin.set.%I', f)"),
		inBlock("EXECUTE format('UPDATE loop SET role = %I(0)', f)"),
		inBlock("EXECUTE format('SELECT ''%L''', x)"), inBlock("EXECUTE format('SELECT ''%I''', x)"),
		inBlock("EXECUTE format('SELECT 1 -- %L', x)"), inBlock("EXECUTE 'SELECT $$' || quote_literal(x) || '$$'"),
		inBlock(`EXECUTE format('TABLE "%I"', x)`), inBlock("EXECUTE format('DO %I plperl ''1''', x)"),
		inBlock("EXECUTE format('SELECT CASE WHEN x THEN reset = %I(0) END', f)"),
		inBlock("EXECUTE format('SELECT current_setting((x).cast.%I)', f)"),
		inBlock("PERFORM FROM execute quote_literal(a)"), inBlock("EXECUTE $$EXECUTE format('a.b')$$"),
		inBlock("EXECUTE format($$CREATE %I f() AS 'x'$$, x)"), inBlock("EXECUTE format($$SELECT %I'x'$$, x)"),
		inBlock(`EXECUTE format('SELECT %I&"f"()', x)`),
		inBlock("EXECUTE format('DO %L', x)"), inBlock("EXECUTE format('%I a.b = 1', x)"),
	},
	OtherLanguage: {"DO 'GD[1] = 2' LANGUAGE plpython3u", "CREATE FUNCTION f() RETURNS int LANGUAGE plperl AS '1'"},
	UnreadableSQL: {
		"SELECT 'x", "SELECT $a$x", strings.Repeat("set_config(", 1000), inBlock(strings.Repeat(" ", maxBodyLength)),
		inBlock("SELECT set_config(INTO x, y n, 'true', false), 1"),
		inBlock("SELECT set_config(t. INTO x, y n, 'true', false), 1 FROM t"),
		inBlock("SELECT set_config(t.insert INTO x, y || '', 'true', false) FROM t"),
	},
	loadsLibrary:    {"load 'auto_explain'", inBlock("LOAD $$x$$")},
	setsSeed:        {"SET seed TO 0", "SELECT set_config('SEED', '0', true)"},
	"calls setseed": {"SELECT SetSeed(0)", "SELECT (0.5::float8).setseed"},
}

func TestScanFindsParametersAndRisks(t *testing.T) {
	for want, texts := range scanCases {
		for _, sql := range texts {
			var e Effects
			e.Scan([]byte(sql), nil)
			if got := cmp.Or(e.Risk, Risk(strings.Join(slices.Sorted(maps.Keys(e.Parameters)), " "))); got != want {
				t.Errorf("%.100s: got %q, want %q", sql, got, want)
			}
		}
	}
}

func TestKeywordsUsedAsNamesHideNoRisk(t *testing.T) {
	const keywords = `begin loop set reset load do session local language function insert execute comment role view
		index replace text varchar bool boolean cast format`
	for keyword := range strings.FieldsSeq(keywords) {
		for _, test := range []struct{ riskyName, statement string }{
			{keyword, "PERFORM CASE WHEN x THEN KEYWORD(q) END"},
			{keyword, "PERFORM set_config('a.b', s.KEYWORD(q), false)"},
			{keyword, "PERFORM set_config('a.b', x[1:KEYWORD(q)], false)"},
			{keyword, "EXECUTE KEYWORD('SELECT 1')"},
			{"some_view", "FOR r IN SELECT t.begin KEYWORD FROM t LOOP EXECUTE q; END LOOP"},
			{"some_view", "FOR r IN SELECT t.begin KEYWORD LOOP SET seed = 0; END LOOP"},
			{"some_view", "EXECUTE format('SELECT t.begin KEYWORD FROM %I t', x)"},
			{"some_view", "FOR r IN SELECT zone.begin KEYWORD FROM zone LOOP SET seed = 0; END LOOP"},
			{"some_view", "EXECUTE format('UPDATE KEYWORD SET a = KEYWORD.%I', x)"},
			{"some_view", "EXECUTE format('SELECT FROM a JOIN b ON CASE WHEN x THEN KEYWORD END = y, %I', x)"},
		} {
			var c Catalog
			c.AddObject(Object{Name: test.riskyName, Definition: "EXECUTE q", IsRelation: true})
			c.PropagateRisks()
			var e Effects
			sql := inBlock(strings.ReplaceAll(test.statement, "KEYWORD", keyword))
			if e.Scan([]byte(sql), nil); c.FindRisk(&e) == "" {
				t.Errorf("%s: found no risk", sql)
			}
		}
	}
}

func TestOrdinaryStatementsUseNoRiskyObject(t *testing.T) {
	var c Catalog
	for _, name := range []string{"reset", "execute"} {
		c.AddObject(Object{Name: name, Definition: "EXECUTE q", IsRelation: true})
	}
	c.PropagateRisks()
	for _, sql := range []string{
		"RESET ALL", inBlock("EXECUTE format('SET LOCAL app.tenant = %I; SET CONSTRAINTS %I DEFERRED', x, y)"),
		inBlock("EXECUTE format('SET search_path TO public, %I; SET ROLE %I', x, y)"),
		inBlock("EXECUTE format('SELECT ''a'' || %L -- b', x)"),
		inBlock("EXECUTE format('SET search_path TO %L, %I; SET TIME ZONE %I; SET CONSTRAINTS s.%I', w, x, y, z)"),
	} {
		var e Effects
		if e.Scan([]byte(sql), nil); c.FindRisk(&e) != "" {
			t.Errorf("%s: got the risk %q", sql, c.FindRisk(&e))
		}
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
		var whole, split Effects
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

func TestRisksReachOnlyTheSessionsThatMayUseThem(t *testing.T) {
	var c Catalog
	for name, body := range map[string]string{
		"run": "EXECUTE q", "größe": "EXECUTE q", "ping": "SELECT pong()", "pong": "SELECT ping(), run(q)",
		"harmless": "SELECT 'run'", "any_table": "EXECUTE format('TABLE %I', t)",
		"enter": "EXECUTE format('SET search_path = %I', s)",
	} {
		c.AddObject(Object{Name: name, Description: name, Definition: body})
	}
	c.AddObject(Object{Name: "declared", Definition: "SET a.b = 1; EXECUTE run(q)", IsStateless: true})
	c.AddDependency("Orders", "ping")
	c.AddDependency("order", "ping")
	c.AddRelation("order")
	c.PropagateRisks()
	var savepoints, words strings.Builder
	for i := range 2 * maxIdentifiers {
		fmt.Fprintf(&savepoints, "SAVEPOINT s%d;", i)
		words.WriteString(strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(i)) + ",")
	}
	for sql, want := range map[string]bool{
		"SELECT harmless(), declared(), enter('s') FROM orders": false, savepoints.String(): false,
		"SELECT 1 ORDER BY 1": false, "TABLE public.order": true,
		"SELECT public.RUN('')": true, `TABLE "Orders"`: true, "SELECT any_table('t')": true,
		"SELECT gr\xf6\xdfe()": true, words.String(): true, `TABLE U&"\004frders"`: true,
	} {
		var e Effects
		if e.Scan([]byte(sql), nil); (c.FindRisk(&e) != "") != want {
			t.Errorf("%.100s: got the risk %q", sql, c.FindRisk(&e))
		}
	}
	var e Effects
	e.Scan([]byte("SELECT any_table('t')"), nil)
	if risk := c.FindRisk(&e); risk != "may have used any_table, which computes an identifier that may lead to run" {
		t.Errorf("the risk %q does not explain the path", risk)
	}
	if !c.Shared.Parameters["a.b"] {
		t.Error("the parameter of a stateless function is missing")
	}
}

func BenchmarkScan(b *testing.B) {
	sql := []byte("UPDATE pgbench_accounts SET abalance = abalance + -1234 WHERE aid = 567890 AND filler <> 'text';")
	var e Effects
	for b.SetBytes(int64(len(sql))); b.Loop(); {
		e.Scan(sql, nil)
	}
}
