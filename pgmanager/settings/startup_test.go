package settings_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view/wording"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestFallbackToPreviousValues: a value with which PostgreSQL does not start goes back by itself, alone and also for an agent that starts anew; it is told until there is
// another, and tried again at the next start.
func TestFallbackToPreviousValues(t *testing.T) {
	p := pgtest.Primary(t)
	broken := filepath.Join(p.Dir, "broken.so")
	p.Must(os.WriteFile(broken, []byte("no library"), 0o644)) //nolint:gosec // PostgreSQL is to read it
	set := func(libraries string) {
		t.Helper()
		p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone, Cluster: settings.ClusterParameters{Parameters: map[string]string{"shared_preload_libraries": libraries, "max_files_per_process": "900", "work_mem": "9MB"}, Revision: 5}})
	}
	anew := func() {
		t.Helper()
		p.Close()
		m, err := pgmanager.New(p.Host.Config, p.Host.Log)
		p.Must(err)
		p.Instance = m
	}
	set(broken)
	p.End(syscall.SIGINT)
	failsToStart(p)
	anew()
	failsToStart(p)
	p.Start()
	if got := pgtest.Value[string](p, "SELECT concat_ws(' ', current_setting('shared_preload_libraries'), current_setting('max_files_per_process'), current_setting('work_mem'))"); got != " 1000 9MB" {
		t.Errorf("it started with %q", got)
	}
	want := fmt.Sprintf("PostgreSQL failed to start with max_files_per_process = '900', shared_preload_libraries = '%s' of revision 5 (could not load library", broken)
	if o := p.Answer(); !strings.HasPrefix(wording.Describe(o.Conditions.Find(fsm.SettingsReverted)), want) {
		t.Errorf("told: %s", wording.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}
	anew()
	if o := p.Answer(); !strings.HasPrefix(wording.Describe(o.Conditions.Find(fsm.SettingsReverted)), want) {
		t.Errorf("told by another agent: %s", wording.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}

	set("")
	p.Eventually("forgets the value", func(o pgmanager.Observation) bool {
		p.Auditor.AuditNext()
		return wording.Describe(o.Conditions.Find(fsm.SettingsReverted)) == ""
	})
	p.End(syscall.SIGINT)
	p.Start()
	if got, o := pgtest.Value[string](p, "SHOW max_files_per_process"), p.Answer(); got != "900" || wording.Describe(o.Conditions.Find(fsm.SettingsReverted)) != "" {
		t.Errorf("max_files_per_process %s, %s", got, wording.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}
}

func failsToStart(n *pgtest.Node) {
	n.T.Helper()
	n.Launch()
	if err := n.Cmd.Wait(); err == nil {
		n.T.Fatal("PostgreSQL started with a setting that is broken")
	}
	n.Cmd = nil
	n.Must(os.Chmod(n.Host.ServerLogFile, 0o644)) //nolint:gosec // the sentinel gives it to PostgreSQL's account
}

// TestRefusedLinesStopNoStart: what PostgreSQL would not start with is put out of force, wherever it stands; a parameter of ours is left out.
func TestRefusedLinesStopNoStart(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) {
		c.Parameters["no_such_setting"], c.Parameters["maintenance_work_mem"] = "1", "much"
	})
	p.End(syscall.SIGINT)
	for _, f := range []struct{ name, text string }{
		{"postgresql.conf", "max_locks_per_transaction = 100\nshared_buffer = 1GB\nwork_mem = lots\nthis is no setting\ninclude 'gone.conf'\n"}, {host.AutoConfName, "max_wal_senders = '0'\nmax_replication_slots = '0'\nlog_min_messages = 'loud'\n"},
	} {
		path := filepath.Join(p.Host.DataDir, f.name)
		old, err := os.ReadFile(path)
		p.Must(err)
		p.Must(os.WriteFile(path, append([]byte(f.text), old...), 0o600))
	}
	_, err := p.Applier.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone})
	p.Must(err)
	p.Start()
	if got := pgtest.Value[string](p, "SHOW max_wal_senders"); got != "10" {
		t.Errorf("max_wal_senders is %s", got)
	}
	if got := pgtest.Value[string](p, "SHOW max_locks_per_transaction"); got != "100" {
		t.Errorf("max_locks_per_transaction is %s, not what postgresql.conf says", got)
	}
	p.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone, SyncNames: pgconf.SyncNames(1, []string{"a"})})
}
