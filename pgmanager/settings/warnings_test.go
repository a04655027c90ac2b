package settings_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/internal/view/wording"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/soak"
)

// TestWarnings: what a person should know of a server's settings and databases, before a failover makes it matter.
func TestWarnings(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE SUBSCRIPTION loose CONNECTION 'host=nowhere.invalid' PUBLICATION p WITH (connect = false, slot_name = 'loose')")
	p.SQL("ALTER SUBSCRIPTION loose ENABLE")
	p.SQL("CREATE SUBSCRIPTION citus_shard_move_subscription_10_6 CONNECTION 'host=nowhere.invalid' PUBLICATION p " +
		"WITH (connect = false, slot_name = 'move')")
	p.SQL("ALTER SUBSCRIPTION citus_shard_move_subscription_10_6 ENABLE")
	p.SQL("ALTER DATABASE template1 SET default_transaction_read_only = t")
	if p.Host.Tools.Version.Major() >= 15 {
		p.SQL("CREATE DATABASE sorted TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C' LOCALE_PROVIDER icu ICU_LOCALE 'en'")
		p.SQL("UPDATE pg_database SET datcollversion = 'of another host' WHERE datname = 'sorted'")
	}
	for deadline := time.Now().Add(pgtest.Timeout); ; <-time.After(100 * time.Millisecond) {
		o := p.Answer()
		loose := slices.Equal(o.AsyncSubscriptions, []string{"loose in database postgres"})
		order := p.Host.Tools.Version.Major() < 15 || slices.ContainsFunc(view.SettingWarnings(o.Conditions), func(d string) bool { return strings.Contains(d, "sorted") && strings.Contains(d, "of another host") })
		shut := slices.Contains(view.SettingWarnings(o.Conditions), "clients cannot write: default_transaction_read_only is on (set by ALTER DATABASE template1)")
		if loose && order && shut {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("subscriptions %q, doubts %q", o.AsyncSubscriptions, view.SettingWarnings(o.Conditions))
		}
	}
	if got := pgtest.Value[string](p, "SHOW wal_sender_timeout"); got != "1min" {
		t.Errorf("wal_sender_timeout is %s: only links between members are ended sooner", got)
	}
}

// TestNextStart: a server that would not start again says so while it runs, wherever the missing library is named. So does one that lets nobody in.
func TestNextStart(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	says := func(lib string) {
		t.Helper()
		p.Eventually("tells of "+lib, func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			return strings.Contains(wording.Describe(o.Conditions.Find(fsm.StartBlockers...)), lib) && (wording.Describe(o.Conditions.Find(fsm.StartBlockers...)) == "") == (lib == "")
		})
	}
	says("")
	good, err := os.ReadFile(p.Host.ConfigFile)
	p.Must(err)
	p.Must(os.WriteFile(p.Host.ConfigFile, append([]byte("shared_preload_libraries = 'plpgsql, no_such_library'\n"), good...), 0o600))
	p.Must(p.Applier.Reload(p.Ctx()))
	says("no_such_library")
	p.Host.Parameters = map[string]string{"shared_preload_libraries": "misspelled"}
	p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone})
	says("misspelled")
	p.Host.Parameters = map[string]string{"shared_preload_libraries": "plpgsql"}
	p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone})
	says("")

	p.SQL("ALTER SYSTEM SET shared_buffers = '8000GB'")
	says("shared_buffers = 8000GB")
	p.SQL("ALTER SYSTEM RESET shared_buffers")
	says("")

	p.SQL("ALTER SYSTEM SET session_preload_libraries = 'auto_explane'")
	p.SQL("ALTER ROLE ALL SET session_preload_libraries = 'nolib'")
	p.Must(p.Applier.Reload(p.Ctx()))
	p.Eventually("tells who is shut out", func(o pgmanager.Observation) bool {
		p.Auditor.AuditNext()
		all := strings.Join(view.SettingWarnings(o.Conditions), "\n")
		return strings.Contains(all, "auto_explane in session_preload_libraries is not installed on this host (set in "+p.Host.DataDir) && strings.Contains(all, "nolib in session_preload_libraries is not installed on this host (set by ALTER ROLE ALL)")
	})
}
