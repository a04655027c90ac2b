package datadir_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/pgtest"
)

func TestDataSystemID(t *testing.T) {
	n := pgtest.NewNode(t)
	id, err := datadir.DataSystemID("", n.Host.DataDir)
	require.Empty(t, id, "missing")
	require.NoError(t, err, "missing")
	want, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	id, err = datadir.DataSystemID("", n.Host.DataDir)
	require.Equal(t, want, id)
	require.NoError(t, err)
	_, err = datadir.DataSystemID("", n.Dir)
	pgtest.Contains(t, err, "not empty", "move its contents away")
}
