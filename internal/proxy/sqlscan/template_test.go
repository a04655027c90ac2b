package sqlscan

import (
	"strings"
	"testing"
)

const safeTemplates = `SELECT count(*), max(t.%I) AS %I FROM %I.%I t JOIN %I u USING (a, b) WHERE t.%I < now()
SELECT t.%I FROM (SELECT a, f(b) FROM %I) t, LATERAL (VALUES (1)) v, s.log_%I ORDER BY a, lower(b)
SELECT %I FROM unnest(%L::int[]) z WHERE tags&&%L
SELECT t.%I FROM tenant_%I.%I, log_%I t
SELECT extract(epoch FROM now()) FROM %I.%I, unnest($1) x
INSERT INTO %I.%I(a) SELECT * FROM unnest($1)
INSERT INTO %I SELECT ($1).* ON CONFLICT (%I) DO UPDATE SET %I = excluded.%I
UPDATE %I.%I SET a = nextval(%L); DELETE FROM %I.%I WHERE a IN (1, abs(b));
CREATE TABLE IF NOT EXISTS %I.%I PARTITION OF %I.%I FOR VALUES FROM (%L) TO (%L)
CREATE UNIQUE INDEX %I_key ON %I.%I USING btree (%I)
CREATE OR REPLACE VIEW %I (a) AS SELECT %I FROM %I
CREATE TRIGGER %I AFTER INSERT ON %I.%I EXECUTE FUNCTION %I.f(%L)
CREATE POLICY %I ON %I.%I USING (tenant = current_setting('a.b'))
ALTER TABLE %I ADD FOREIGN KEY (%I) REFERENCES %I.%I (%I)
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA %I TO %I
EXPLAIN SELECT z.f FROM unnest($1) z`

const unsafeTemplates = `SELECT z.%I FROM unnest(array['v']) z
SELECT %I.%I FROM a, s.f() z
SELECT z.%I FROM a JOIN b ON (SELECT true WHERE x), LATERAL f() z
SELECT z.%I FROM ((f() z JOIN b ON true))
SELECT z.%I FROM ROWS FROM (f()) z
SELECT z.%I, 1. FROM s.where, s.from() z
SELECT z.%I FROM current_user z
SELECT z.%I FROM current_%I z
SELECT z.%I FROM COLLATION FOR ('a') z
SELECT z.%I fr%I f() z
SELECT 1 IS DISTINCT FROM z.%I FROM f() z
DELETE FROM t USING f() z RETURNING z.%I
SELECT (0.5).u&%I
SELECT (0.5).a.b.c.d.e.%I
SELECT %I%L
SELECT z.%I, a_%Ifrom f() z
SELECT trim(a FROM z.%I) FROM f() z
CREATE FOREIGN DATA WRAPPER w VALIDATOR %I
CREATE FUNCTION f() RETURNS int %I plperl AS '1'
CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS %L
CREATE OPERATOR ! (FUNCTION = %I, RIGHTARG = text)
ALTER FUNCTION %I RENAME TO f
EXPLAIN ANALYZE EXECUTE format('a.b')
EXPLAIN ANALYZE %I p('a.b')
CREATE TABLE t AS EXECUTE function('a.b')
CREATE TABLE t AS %I p('a.b')`

func TestPlaceholdersAreAcceptedOnlyInSafePositions(t *testing.T) {
	for want, templates := range map[Risk]string{"": safeTemplates, DynamicSQL: unsafeTemplates} {
		for sql := range strings.Lines(templates) {
			var e Effects
			if e.Scan([]byte(inBlock("EXECUTE format($q$"+sql+"$q$, x)")), nil); e.Risk != want {
				t.Errorf("%s: got %q, want %q", sql, e.Risk, want)
			}
		}
	}
}
