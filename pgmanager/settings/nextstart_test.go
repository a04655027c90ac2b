package settings_test

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestValuesThatPreventStart checks that values which conflict with the server's slots or the host's directories are
// refused. If they are set nevertheless, the server must start and report them.
func TestValuesThatPreventStart(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
	p.SQL("SELECT pg_create_physical_replication_slot('s' || i) FROM generate_series(1, 3) i")
	extra := p.MakeDir("extra")
	missing, link := filepath.Join(extra, "missing"), filepath.Join(extra, "link")
	p.Must(os.Symlink(extra, link))
	next := settings.ClusterParameters{Parameters: map[string]string{
		"wal_level": "replica", "max_replication_slots": "3", "synchronous_commit": "remote_apply",
		"unix_socket_directories": extra + "," + missing + "," + link,
	}}
	changes, err := p.Validator.ValidateParameters(p.Ctx(), next)
	require.NoError(t, err)
	require.Len(t, changes, len(next.Parameters))
	for _, c := range changes {
		if (c.Refused == "") != (c.Name == "synchronous_commit") || c.When != settings.AtRestart {
			t.Errorf("%+v", c)
		}
	}
	p.Apply(settings.Desired{Phase: pgformat.Open, Cluster: next})
	p.Eventually("a restart is pending", func(o pgmanager.Observation) bool {
		return slices.Contains(o.PendingRestart, "synchronous_commit")
	})
	p.Stop(syscall.SIGINT)
	p.Start()
	p.Eventually("only the omitted values are reported", func(o pgmanager.Observation) bool {
		return o.Conditions.Has(fsm.WALLevelRaised) && o.Conditions.Has(fsm.SocketDirUnusable) &&
			!o.Conditions.Has(fsm.ParameterRefused) && len(o.PendingRestart) == 0
	})
	if got := pgtest.Value[string](p, "SHOW unix_socket_directories"); got != p.Host.SocketDir+", "+extra {
		t.Errorf("unix_socket_directories is %s", got)
	}
	if pgtest.Exists(missing) {
		t.Error("the missing directory was created")
	}
	p.MakeDir("extra/missing")
	p.Eventually("the new directory needs a restart", func(o pgmanager.Observation) bool {
		return slices.Equal(o.PendingRestart, []string{"unix_socket_directories"})
	})
}
