package pgmanager

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

// TestDoubts: what a person should know of a server's settings and databases, before a failover makes it matter.
func TestDoubts(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	p.sql("CREATE SUBSCRIPTION loose CONNECTION 'host=nowhere.invalid' PUBLICATION p WITH (connect = false, slot_name = 'loose')")
	p.sql("ALTER SUBSCRIPTION loose ENABLE")
	p.sql("ALTER DATABASE template1 SET default_transaction_read_only = t")
	if p.tools.Version.Major() >= 15 {
		p.sql("CREATE DATABASE sorted TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C' LOCALE_PROVIDER icu ICU_LOCALE 'en'")
		p.sql("UPDATE pg_database SET datcollversion = 'of another host' WHERE datname = 'sorted'")
	}
	for deadline := time.Now().Add(enough); ; <-time.After(100 * time.Millisecond) {
		o := p.answer()
		loose := slices.Contains(o.Unconfirmed, "loose in database postgres")
		order := p.tools.Version.Major() < 15 || slices.ContainsFunc(view.SettingWarnings(o.Conditions), func(d string) bool { return strings.Contains(d, "sorted") && strings.Contains(d, "of another host") })
		shut := slices.Contains(view.SettingWarnings(o.Conditions), "clients find no server that takes writes: default_transaction_read_only is on by ALTER DATABASE template1")
		if loose && order && shut {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("subscriptions %q, doubts %q", o.Unconfirmed, view.SettingWarnings(o.Conditions))
		}
	}
	if got := value[string](p, "SHOW wal_sender_timeout"); got != "1min" {
		t.Errorf("wal_sender_timeout is %s: only links between members are ended sooner", got)
	}
}

// TestNextStart: a server that would not start again says so while it runs, wherever the missing library is named. So does one that lets nobody in.
func TestNextStart(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	says := func(lib string) {
		t.Helper()
		p.eventually("tells of "+lib, func(o Observation) bool {
			p.polls = 0
			return strings.Contains(view.Describe(o.Conditions.Find(fsm.StartBlockers...)), lib) && (view.Describe(o.Conditions.Find(fsm.StartBlockers...)) == "") == (lib == "")
		})
	}
	says("")
	good, err := os.ReadFile(p.cfg.ConfigFile)
	p.must(err)
	p.must(os.WriteFile(p.cfg.ConfigFile, append([]byte("shared_preload_libraries = 'plpgsql, no_such_library'\n"), good...), 0o600))
	p.must(p.Reload(p.ctx()))
	says("no_such_library")
	p.cfg.Parameters = map[string]string{"shared_preload_libraries": "misspelled"}
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	says("misspelled")
	p.cfg.Parameters = map[string]string{"shared_preload_libraries": "plpgsql"}
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	says("")

	p.sql("ALTER SYSTEM SET shared_buffers = '8000GB'")
	says("shared_buffers = 8000GB")
	p.sql("ALTER SYSTEM RESET shared_buffers")
	says("")

	p.sql("ALTER SYSTEM SET session_preload_libraries = 'auto_explane'")
	p.sql("ALTER ROLE ALL SET session_preload_libraries = 'nolib'")
	p.must(p.Reload(p.ctx()))
	p.eventually("tells who is shut out", func(o Observation) bool {
		p.polls = 0
		all := strings.Join(view.SettingWarnings(o.Conditions), "\n")
		return strings.Contains(all, "names auto_explane, which this host does not have, by "+p.cfg.DataDir) && strings.Contains(all, "names nolib, which this host does not have, by ALTER ROLE ALL:")
	})
}
