package rebuild_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestInitDB(t *testing.T) {
	n := pgtest.NewNode(t)
	rest := n.Host.DataDir + ".initdb"
	n.Must(errors.Join(n.Host.MakeConfiguredDir(rest, 0o700),
		n.Host.MakeConfiguredDir(filepath.Join(rest, "base"), 0o700)))
	ctx, cancel := context.WithTimeout(t.Context(), 150*time.Millisecond)
	defer cancel()
	_, err := n.Initializer.InitDB(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded, "interrupted")
	_, err = os.Stat(n.Host.DataDir)
	require.ErrorIs(t, err, os.ErrNotExist, "an interrupted run left a data directory")
	_, err = n.Starter.Prepare(n.Ctx())
	require.Error(t, err, "an interrupted run can be started")
	id, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	again, err := n.Initializer.InitDB(n.Ctx())
	require.NoError(t, err)
	require.Equal(t, id, again)
	require.NotEmpty(t, id)
	c, err := n.Host.ControlData(n.Ctx())
	n.Must(err)
	require.Equal(t, id, c.SystemID, "control data: %+v", c)
	require.True(t, c.Checksums, "control data: %+v", c)
	require.True(t, c.Clean(), "control data: %+v", c)
	require.EqualValues(t, 1, c.Timeline, "control data")
	if secrets, _ := filepath.Glob(filepath.Join(n.Host.PassDir(), "*")); len(secrets) != 0 {
		t.Fatalf("password files left: %v", secrets)
	}
	conf, err := os.ReadFile(filepath.Join(n.Host.DataDir, "postgresql.conf"))
	n.Must(err)
	_, changed := pgformat.EnsureInclude(conf, n.Host.ManagedFile())
	if changed || !pgtest.Exists(filepath.Join(n.Host.DataDir, "standby.signal")) {
		t.Fatal("the new data directory could start as a primary, or without Matriarch's settings")
	}
	n.Must(os.Remove(n.State.Path()))
	_, err = n.Initializer.InitDB(n.Ctx())
	require.ErrorIs(t, err, host.ErrForeignCluster, "over a foreign cluster")
}

func TestNewClusterLeavesAutovacuumNoWork(t *testing.T) {
	p := pgtest.Primary(t)
	c, err := p.Sessions.Connect(p.Ctx(), func(cfg *pgx.ConnConfig) { cfg.Database = "template1" })
	require.NoError(t, err)
	defer c.Close(p.Ctx())
	var changes int
	query := c.QueryRow(p.Ctx(), "SELECT pg_stat_get_mod_since_analyze('pg_description'::regclass)")
	require.NoError(t, query.Scan(&changes))
	require.Zero(t, changes)
}
