package settings_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

func TestClearUpstreamStopsAcknowledgementsWhileReplayIsPaused(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	p.Apply(withSyncStandby(pgformat.AppName(s.Member(), pgtest.Epoch(1))))
	p.Must(p.Server.ArmSynchronousCommit(p.Ctx()))
	p.SQL("CREATE TABLE public.t (a int)")
	err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
	require.NoError(t, err, "with the standby streaming")
	s.SQL("SELECT pg_wal_replay_pause()")
	s.Eventually("pauses", func(o pgmanager.Observation) bool { return o.ReplayPaused && !o.Settled })

	s.Must(s.State.Promise(pgtest.Epoch(2)))
	s.Must(s.Credentials.DropCredentialsBelow(pgtest.Epoch(2)))
	s.Must(s.Applier.ClearUpstream(s.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	o := s.Eventually("has no upstream",
		func(o pgmanager.Observation) bool { return o.Reachable && o.Conninfo == "" && o.SlotName == "" })
	if o.Receiver != nil {
		t.Fatalf("still follows: %+v", o)
	}
	before := o.Position
	require.ErrorIs(t, p.InterruptFirstCommit(pgtest.Epoch(1)), pgmanager.ErrNotConfirmed,
		"the standby still acknowledges commits")
	s.SQL("SELECT pg_wal_replay_resume()")
	o = s.Eventually("settles", func(o pgmanager.Observation) bool { return o.Settled })
	require.Equal(t, before, o.Position, o)
	require.LessOrEqual(t, o.ReplayLSN, before)
	require.Nil(t, o.Receiver)
	if _, err := s.Credentials.WriteCredential(pgtest.Epoch(1), pgformat.Passwords); !errors.Is(err, host.ErrPromised) {
		t.Fatalf("writing the credential of an older epoch returned %v, want ErrPromised", err)
	}
	waiting := func() int {
		const query = "SELECT count(*)::int FROM pg_stat_activity WHERE application_name = 'matriarch first commit'"
		return pgtest.Value[int](p, query)
	}
	for deadline := time.Now().Add(pgtest.Timeout); waiting() != 0; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d abandoned commits still wait on the server", waiting())
		}
	}
}

func TestManagedSettingsOverrideUserFiles(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("ALTER SYSTEM SET synchronous_standby_names = 'ghost'")
	p.SQL("ALTER SYSTEM SET work_mem = '5MB'")
	p.Apply(withSyncStandby("a"))
	p.Eventually("has the managed synchronous_standby_names",
		func(o pgmanager.Observation) bool { return o.SyncNames == `ANY 1 ("a")` })
	b, err := os.ReadFile(filepath.Join(p.Host.DataDir, "postgresql.auto.conf"))
	p.Must(err)
	if got := pgformat.ParseFile(b); !cmp.Equal(got, []pgformat.Setting{{Name: "work_mem", Value: "5MB"}}) {
		t.Fatalf("auto.conf: %+v", got)
	}

	// Whatever an operator writes into the files, the managed values take effect immediately.
	conf := filepath.Join(p.Host.DataDir, "postgresql.conf")
	good, err := os.ReadFile(conf)
	p.Must(err)
	for i, tc := range []struct{ before, after, out string }{
		{after: "synchronous_standby_names = 'ghost'\n"},
		{before: "maintenance_work_mem = 'much'\n"},
		{before: "work_mem = = 1\n", out: "work_mem = = 1"},
		{before: "shared_buffer = 1GB\n", after: "also not a setting\n", out: "shared_buffer = 1GB"},
		{before: "include 'gone.conf'\n", out: "include 'gone.conf'"},
		{after: "work_mem", out: "work_mem"},
		{before: "fsync = off\nrecovery_target_time = '2020-01-01'\n"},
	} {
		p.Must(os.WriteFile(conf, []byte(tc.before+string(good)+tc.after), 0o600))
		names := pgformat.SyncNames(1, []string{fmt.Sprintf("a%d", i)})
		p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: names})
		got := pgtest.Value[string](p, "SHOW synchronous_standby_names") + pgtest.Value[string](p, "SHOW fsync")
		if got != names+"on" {
			t.Errorf("%+v: the effective values are %s", tc, got)
		}
		now, err := os.ReadFile(conf)
		p.Must(err)
		lines := pgformat.CommentedOutLines(now)
		if (len(lines) > 0) != (tc.out != "") || !strings.Contains(string(now), tc.out) {
			t.Errorf("%+v: lines %v are commented out:\n%s", tc, lines, now)
		}
	}
	awaitWarnings := func(words ...string) {
		t.Helper()
		p.Eventually("warns about "+strings.Join(words, " "), func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			all := strings.Join(view.SettingWarnings(o.Conditions), "\n")
			return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(all, w) })
		})
	}
	awaitWarnings("postgresql.conf line 1: fsync = 'off' has no effect", "recovery_target_time")
	p.Must(os.WriteFile(conf, append([]byte("maintenance_work_mem = 'much'\nwork_mem = = 1\n"), good...), 0o600))
	p.Must(p.Applier.Reload(p.Ctx()))
	awaitWarnings("line 1: maintenance_work_mem", "line 2 was commented out")
}

// TestRemovedSetting removes a parameter that needs a restart from the files. pg_file_settings then has an error with
// neither a name nor a file, which must not cause a warning.
func TestRemovedSetting(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["autovacuum_freeze_max_age"] = "300000000" })
	applyAndAwaitPending := func(want ...string) {
		t.Helper()
		p.Apply(withSyncStandby("a"))
		p.Eventually("reports the parameters that need a restart", func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			return slices.Equal(o.PendingRestart, want) && len(view.SettingWarnings(o.Conditions)) == 0
		})
	}
	delete(p.Host.Parameters, "autovacuum_freeze_max_age")
	p.Host.Parameters["max_files_per_process"] = "900"
	applyAndAwaitPending("autovacuum_freeze_max_age", "max_files_per_process")
	delete(p.Host.Parameters, "max_files_per_process") // This value never took effect.
	applyAndAwaitPending("autovacuum_freeze_max_age")
}

func TestStandbyDoesNotStreamFromStandby(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	through, s := pgtest.Clone(t, p, pgtest.Epoch(1)), pgtest.Clone(t, p, pgtest.Epoch(1))
	through.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	_, err := through.Slots.EnsureMembers(through.Ctx(), []string{pgformat.SlotName(s.Member())})
	require.NoError(t, err)
	up := through.Upstream(s, pgtest.Epoch(1))
	s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Upstream: &up})
	log := func() string {
		text, _ := os.ReadFile(s.Host.ServerLogFile)
		return string(text)
	}
	s.Eventually("is refused", func(pgmanager.Observation) bool { return strings.Contains(log(), "hot standby mode") })
	if o := s.Observe(); o.Receiver != nil && o.Receiver.Status == "streaming" {
		t.Fatalf("streams from a standby: %+v", o.Receiver)
	}
	s.Follow(p, pgtest.Epoch(1))
}

// TestMoreDatabasesThanWorkers checks that max_worker_processes is raised when added databases make it too low. If the
// value were refused, the node could not be promoted.
func TestMoreDatabasesThanWorkers(t *testing.T) {
	n := pgtest.NewNode(t, func(c *host.Config) { c.Citus, c.Parameters["max_worker_processes"] = true, "8" })
	_, err := n.Applier.Apply(settings.Desired{Databases: 3})
	n.Must(err)
	if got := n.Settings.LastApplied()["max_worker_processes"]; got != "16" {
		t.Errorf("max_worker_processes is %s", got)
	}
}

func TestArchiveTimeout(t *testing.T) {
	custom := pgtest.Archiving
	custom.Cluster.Parameters = map[string]string{"archive_timeout": "0"}
	for want, w := range map[string]settings.Desired{"": {}, "60s": pgtest.Archiving, "0": custom} {
		if got := settings.FromConfig((host.Config{}), w).Managed()["archive_timeout"]; got != want {
			t.Errorf("archive_timeout is %q, want %q", got, want)
		}
	}
}

// withSyncStandby returns the configuration of a primary that requires the named synchronous standby.
func withSyncStandby(name string) settings.Desired {
	return settings.Desired{
		Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: pgformat.SyncNames(1, []string{name}),
	}
}

// TestOlderStateKeepsArchiving checks that a restarted agent does not make PostgreSQL discard its WAL while it replays
// the Raft log from before backups were turned on.
func TestOlderStateKeepsArchiving(t *testing.T) {
	n := pgtest.NewNode(t)
	n.Host.WALClient = "agent"
	for _, step := range []struct {
		index          uint64
		tool           string
		expectsArchive bool
	}{{1, "", false}, {5, "a tool", true}, {1, "", true}, {0, "", true}, {6, "", false}} {
		n.Must(n.Settings.LoadClusterParameters())
		cluster := settings.ClusterParameters{Node: "a", Incarnation: 1, Index: step.index, BackupTool: step.tool}
		_, err := n.Applier.Apply(settings.Desired{Cluster: cluster})
		n.Must(err)
		command := n.Settings.LastApplied()["archive_command"]
		if strings.HasPrefix(command, "agent push") != step.expectsArchive {
			t.Errorf("%+v: archive_command is %q", step, command)
		}
	}
}
