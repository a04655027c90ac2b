package settings_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestFallbackToPreviousValues checks that PostgreSQL starts with the previous values if new values prevent a start,
// even after a restart of the agent. Reloadable parameters keep their new values. The failed values are reported until
// one of them changes, and the next start tries the files again.
func TestFallbackToPreviousValues(t *testing.T) {
	p := pgtest.Primary(t)
	broken := filepath.Join(p.Dir, "broken.so")
	p.Must(os.WriteFile(broken, []byte("no library"), 0o644)) //nolint:gosec // PostgreSQL has to read it.
	set := func(libraries string) {
		t.Helper()
		parameters := map[string]string{
			"shared_preload_libraries": libraries, "max_files_per_process": "900", "work_mem": "9MB",
		}
		p.Apply(settings.Desired{
			Phase: pgformat.Members, Nodes: pgtest.Everyone,
			Cluster: settings.ClusterParameters{Parameters: parameters, Revision: 5},
		})
	}
	restartAgent := func() {
		t.Helper()
		p.Close()
		m, err := pgmanager.New(p.Host.Config, p.Host.Log)
		p.Must(err)
		p.Instance = m
	}
	set(broken)
	p.Stop(syscall.SIGINT)
	wantFailedStart(p)
	restartAgent()
	wantFailedStart(p)
	p.Start()
	const query = "SELECT concat_ws(' ', current_setting('shared_preload_libraries'), " +
		"current_setting('max_files_per_process'), current_setting('work_mem'))"
	if got := pgtest.Value[string](p, query); got != " 1000 9MB" {
		t.Errorf("the server started with %q", got)
	}
	want := fmt.Sprintf("PostgreSQL failed to start with max_files_per_process = '900', "+
		"shared_preload_libraries = '%s' of revision 5 (could not load library", broken)
	if o := p.Observe(); !strings.HasPrefix(describeReverted(o), want) {
		t.Errorf("unexpected report: %s", describeReverted(o))
	}
	restartAgent()
	if o := p.Observe(); !strings.HasPrefix(describeReverted(o), want) {
		t.Errorf("unexpected report after a restart of the agent: %s", describeReverted(o))
	}

	set("")
	p.Eventually("stops reporting the failed value", func(o pgmanager.Observation) bool {
		p.Auditor.AuditNext()
		return describeReverted(o) == ""
	})
	p.Stop(syscall.SIGINT)
	p.Start()
	if got, o := pgtest.Value[string](p, "SHOW max_files_per_process"), p.Observe(); got != "900" ||
		describeReverted(o) != "" {
		t.Errorf("max_files_per_process %s, %s", got, describeReverted(o))
	}
}

func wantFailedStart(n *pgtest.Node) {
	n.T.Helper()
	n.Launch()
	require.Error(n.T, n.Cmd.Wait(), "PostgreSQL started with a setting that is broken")
	n.Cmd = nil
	n.Must(os.Chmod(n.Host.ServerLogFile, 0o644)) //nolint:gosec // Normally the sentinel grants this access.
}

// TestRefusedLinesDoNotPreventStart checks that lines which would prevent a start are commented out in any file, and
// that an invalid parameter is omitted from Matriarch's generated file.
func TestRefusedLinesDoNotPreventStart(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) {
		c.Parameters["no_such_setting"], c.Parameters["maintenance_work_mem"] = "1", "much"
	})
	p.Stop(syscall.SIGINT)
	for _, f := range []struct{ name, text string }{
		{
			"postgresql.conf",
			"max_locks_per_transaction = 100\nshared_buffer = 1GB\nwork_mem = lots\n" +
				"this is no setting\ninclude 'gone.conf'\n",
		},
		{host.AutoConfName, "max_wal_senders = '0'\nmax_replication_slots = '0'\nlog_min_messages = 'loud'\n"},
	} {
		path := filepath.Join(p.Host.DataDir, f.name)
		old, err := os.ReadFile(path)
		p.Must(err)
		p.Must(os.WriteFile(path, append([]byte(f.text), old...), 0o600))
	}
	_, err := p.Applier.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	p.Must(err)
	p.Start()
	if got := pgtest.Value[string](p, "SHOW max_wal_senders"); got != "10" {
		t.Errorf("max_wal_senders is %s", got)
	}
	if got := pgtest.Value[string](p, "SHOW max_locks_per_transaction"); got != "100" {
		t.Errorf("max_locks_per_transaction is %s, not what postgresql.conf says", got)
	}
	p.Apply(withSyncStandby("a"))
}

// describeReverted returns the report about parameters that were reverted after a failed start, or "".
func describeReverted(o pgmanager.Observation) string {
	return o.Conditions.Find(fsm.SettingsReverted).String()
}
