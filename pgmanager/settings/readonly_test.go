package settings_test

import (
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestReadOnlyIsObserved checks that the observation has the value of default_transaction_read_only that is in effect.
func TestReadOnlyIsObserved(t *testing.T) {
	const name = " default_transaction_read_only"
	p := pgtest.Primary(t)
	await := func(want bool) {
		t.Helper()
		p.Eventually("has loaded"+name, func(o pgmanager.Observation) bool {
			return o.Reachable && o.ReadOnly.AppliesToAll(nil) == want
		})
	}
	checkAfter := func(sql string, want bool, databases ...string) (o pgmanager.Observation) {
		t.Helper()
		p.SQL(sql)
		p.Eventually("answers", func(next pgmanager.Observation) bool { o = next; return o.Reachable })
		if got := o.ReadOnly.AppliesToAll(databases); got != want {
			t.Errorf("after %s: read-only in %q is %t", sql, databases, got)
		}
		return o
	}
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	await(true)
	p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	await(false)

	checkAfter("ALTER SYSTEM SET"+name+" = on", false) // There was no reload.
	p.SQL("SELECT pg_reload_conf()")
	await(true)
	if o := checkAfter("SELECT", true); !o.Conditions.Has(fsm.ReadOnlyByAlterSystem) {
		t.Errorf("no audit has followed the reload: %v", o.Conditions)
	}
	checkAfter("ALTER SYSTEM RESET"+name, true)
	p.SQL("SELECT pg_reload_conf()")
	await(false)

	checkAfterAudit := func(sql string, want bool, databases ...string) {
		t.Helper()
		p.SQL(sql)
		p.Eventually("has audited "+sql, func(o pgmanager.Observation) bool {
			return o.Reachable && o.ReadOnly.AppliesToAll(databases) == want
		})
	}
	checkAfterAudit("ALTER DATABASE template1 SET"+name+" = tru", true, "template1")
	checkAfter("SELECT", false, "template1", "postgres")
	checkAfter("ALTER ROLE ALL SET"+name+" = on", true, "template1", "postgres")
	checkAfterAudit("ALTER DATABASE template1 SET"+name+" = off", false, "template1", "postgres")
	// The settings of a database are ignored once they are huge.
	checkAfterAudit(`DO $$ BEGIN EXECUTE format('ALTER DATABASE template1 SET search_path = %s',
		(SELECT string_agg('s' || md5(i::text), ',') FROM generate_series(1, 2000) i)); END $$`, true, "template1")
}
