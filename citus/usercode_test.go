package citus_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/test/harness/citustest"
)

func TestRebalanceRefusesUntrustedFunctions(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.ReconcileUntilSynced()
	f.CreateItems(1)
	exec := func(sql string) {
		f.Servers[0].Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off; SET search_path = public; "+sql)
	}
	exec(`CREATE ROLE low;
		CREATE FUNCTION own(text) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT true';
		CREATE FUNCTION reviewed(text) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT true';
		CREATE OPERATOR ### (RIGHTARG = text, FUNCTION = own);
		ALTER FUNCTION own OWNER TO low`)
	for _, tc := range []struct{ sql, refused string }{
		{"ALTER TABLE items ADD x text CHECK (own(x))", "table public.items calls public.own(text)"},
		{"ALTER TABLE items ADD x text CHECK (### x)", "public.own(text)"},
		{"ALTER TABLE items ADD x bool GENERATED ALWAYS AS (own(v)) STORED", "public.own(text)"},
		{"ALTER TABLE items ADD x text CHECK (query_to_xml(x, true, true, '') IS NULL)", "query_to_xml"},
		{"CREATE DOMAIN d text CHECK (own(VALUE))", "domain public.d calls public.own(text)"},
		{"ALTER TABLE items ADD x text; CREATE INDEX ON items (own(x))", "public.own(text)"},
		{"ALTER TABLE items ADD x text; CREATE INDEX ON items (x) WHERE own('')", "public.own(text)"},
		{"ALTER TABLE items ADD x text; CREATE STATISTICS s ON (own(x)) FROM items", "public.own(text)"},
		{"ALTER TABLE items ADD x text CHECK (reviewed(x) AND length(x) > 0 AND now() > '2020-01-01')", ""},
		{"CREATE TABLE undistributed (x text CHECK (own(x)))", ""},
	} {
		exec(tc.sql)
		_, err := f.Pool.Admin.Rebalance(t.Context(), f.Term, f.Want(), citus.RebalanceOptions{})
		if (err == nil) != (tc.refused == "") || err != nil && !strings.Contains(err.Error(), tc.refused) {
			t.Errorf("%s: %v", tc.sql, err)
		}
		exec("ALTER TABLE items DROP IF EXISTS x; DROP DOMAIN IF EXISTS d")
	}
	f.Servers[1].Exec(citustest.AppDB,
		"SET citus.enable_ddl_propagation = off; CREATE DOMAIN public.d text CHECK (pg_read_file(VALUE) <> '')")
	_, err := f.Pool.Admin.Rebalance(t.Context(), f.Term, f.Want(), citus.RebalanceOptions{})
	require.ErrorContains(t, err, "on group 1, domain public.d", "a domain that exists only on a worker")
}
