package session

import (
	"reflect"
	"testing"
)

func mustExecute(t *testing.T, b backend, sql string) {
	t.Helper()
	if _, err := b.query(newQuery(sql)); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// Any role can create temporary objects, so they must not affect whether other sessions can move.
func TestCatalogIgnoresTemporaryCastsAndOperators(t *testing.T) {
	server := startServer(t)
	creator, other := connectBackend(t, server), connectBackend(t, server)
	// This function is a risk, because the name of the parameter is computed.
	mustExecute(t, creator, "CREATE FUNCTION set_parameter(name text) RETURNS text RETURN set_config(name, '1', false)")
	want, err := readCatalog(creator)
	if err != nil || !want.HasRisks() {
		t.Fatalf("got %+v and the error %v, want a catalog with a risk", want, err)
	}
	for _, sql := range []string{
		"CREATE TEMP TABLE scratch (n int)",
		"CREATE CAST (scratch AS text) WITH INOUT AS IMPLICIT",
		"CREATE DOMAIN pg_temp.label text",
		"CREATE CAST (pg_temp.label AS text) WITH FUNCTION set_parameter",
		"CREATE OPERATOR pg_temp.! (FUNCTION = set_parameter, RIGHTARG = text)",
	} {
		mustExecute(t, creator, sql)
		for reader, b := range map[string]backend{"the creator": creator, "another session": other} {
			if got, err := readCatalog(b); err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("after %s, %s got %+v and the error %v, want %+v", sql, reader, got, err, want)
			}
		}
	}
}

// This test covers transaction_timeout only on PostgreSQL 17 and later, where that parameter exists.
func TestCatalogQueryOverridesTimeoutsTemporarily(t *testing.T) {
	b := startBackend(t)
	const timeouts = "FROM pg_settings WHERE name IN ('lock_timeout', 'statement_timeout', 'transaction_timeout')"
	mustExecute(t, b, "SELECT set_config(name, '1h', false) "+timeouts)
	want := map[string]string{"lock_timeout": "50ms", "statement_timeout": "5s", "transaction_timeout": "0"}
	err := queryCatalog(b, newQuery("SELECT name, current_setting(name) "+timeouts), func(row []string) {
		if name, value := row[0], row[1]; value != want[name] {
			t.Errorf("%s is %s during the proxy's query, want %s", name, value, want[name])
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	changed, err := b.query(newQuery("SELECT name " + timeouts + " AND current_setting(name) <> '1h'"))
	if err != nil || len(changed) > 0 {
		t.Errorf("the client's values of %v were not restored; the error is %v", changed, err)
	}
}
