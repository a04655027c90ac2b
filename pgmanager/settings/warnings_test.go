package settings_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestWarnings checks the warnings about settings and databases that an operator should see before a failover.
func TestWarnings(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE SUBSCRIPTION loose CONNECTION 'host=nowhere.invalid' PUBLICATION p " +
		"WITH (connect = false, slot_name = 'loose', synchronous_commit = local)")
	p.SQL("ALTER SUBSCRIPTION loose ENABLE")
	p.SQL("ALTER DATABASE template1 SET default_transaction_read_only = t")
	for deadline := time.Now().Add(pgtest.Timeout); ; <-time.After(100 * time.Millisecond) {
		o := p.Observe()
		hasAsync := slices.Equal(o.AsyncSubscriptions, []string{"loose in database postgres"})
		warnings := view.SettingWarnings(o.Conditions)
		hasReadOnly := slices.Contains(warnings,
			"clients cannot write: default_transaction_read_only is on (set by ALTER DATABASE template1)")
		if hasAsync && hasReadOnly {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("subscriptions %q, warnings %q", o.AsyncSubscriptions, warnings)
		}
	}
	for _, mode := range []os.FileMode{0o777, 0o700} {
		p.Must(os.Chmod(p.Host.DataDir, mode))
		p.Eventually("audits the mode of the data directory", func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			return o.Reachable && o.Conditions.Has(fsm.DataDirPermissions) == (mode == 0o777)
		})
	}
	if got := pgtest.Value[string](p, "SHOW wal_sender_timeout"); got != "1min" {
		t.Errorf("wal_sender_timeout is %s: only connections between members should have a shorter timeout", got)
	}
}

// TestInstalledMinorReleaseAwaitsRestart replaces the program of an idle server. Only a new file may be run.
func TestInstalledMinorReleaseAwaitsRestart(t *testing.T) {
	p := pgtest.Primary(t)
	tools := p.Host.Tools()
	awaitChanges := func(want ...fsm.PendingChange) {
		p.Eventually(fmt.Sprint("awaits a restart for ", want), func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			return o.Reachable && len(o.PendingRestart) == len(want) &&
				slices.Equal(o.Conditions.PendingChanges(), want)
		})
	}
	awaitChanges()
	next, runs := tools.Version+1, p.Host.DataPath("runs")
	script := fmt.Sprintf("#!/bin/sh\necho >>%s\necho 'postgres (PostgreSQL) %s'\n", runs, next)
	p.UseToolsIn(pgtest.ToolsWith(t, tools, "postgres", script))
	awaitChanges(fsm.PendingChange{
		Parameter: "server_version", HasValues: true, Current: tools.Version.String(), Pending: next.String(),
	})
	require.Equal(t, next, p.Host.ReadInstalledVersion())
	lines, err := os.ReadFile(runs)
	require.NoError(t, err)
	require.Len(t, lines, 1)
	p.Host.SetTools(tools)
	awaitChanges()
}

// TestProblemsOfNextStartAreReported checks that a running server reports settings that would prevent its next start,
// wherever they are set. It also reports settings that make client logins fail.
func TestProblemsOfNextStartAreReported(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	awaitBlocker := func(lib string) {
		t.Helper()
		p.Eventually("reports "+lib, func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			report := o.Conditions.Find(fsm.StartBlockers...).String()
			return strings.Contains(report, lib) && (report == "") == (lib == "")
		})
	}
	awaitBlocker("")
	good, err := os.ReadFile(p.Host.ConfigFile())
	p.Must(err)
	bad := append([]byte("shared_preload_libraries = 'plpgsql, no_such_library'\n"), good...)
	p.Must(os.WriteFile(p.Host.ConfigFile(), bad, 0o600))
	p.Must(p.Applier.Reload(p.Ctx()))
	awaitBlocker("no_such_library")
	p.Host.Parameters = map[string]string{"shared_preload_libraries": "misspelled"}
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	awaitBlocker("misspelled")
	p.Host.Parameters = map[string]string{"shared_preload_libraries": "plpgsql"}
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	awaitBlocker("")

	p.SQL("ALTER SYSTEM SET shared_buffers = '8000GB'")
	awaitBlocker("shared_buffers = 8000GB")
	p.SQL("ALTER SYSTEM RESET shared_buffers")
	awaitBlocker("")

	p.SQL("ALTER SYSTEM SET session_preload_libraries = 'auto_explane'")
	p.SQL("ALTER ROLE ALL SET session_preload_libraries = 'nolib'")
	p.Must(p.Applier.Reload(p.Ctx()))
	p.Eventually("reports the missing session libraries", func(o pgmanager.Observation) bool {
		p.Auditor.AuditNext()
		all := strings.Join(view.SettingWarnings(o.Conditions), "\n")
		const missing = " in session_preload_libraries is not installed on this host "
		return strings.Contains(all, "auto_explane"+missing+"(set in "+p.Host.DataDir) &&
			strings.Contains(all, "nolib"+missing+"(set by ALTER ROLE ALL)")
	})
}
