package datadir_test

import (
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestCheckSameVolume(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	require.NoError(t, h.Data.CheckSameVolume(host.LocalState{}), "a new node")
	upgraded := host.LocalState{Lineage: map[fsm.Timeline]fsm.Epoch{1: {}}}
	require.Error(t, h.Data.CheckSameVolume(upgraded), "a node that has had data on an unknown volume")

	h.Must(h.Data.RecordVolume())
	l, err := h.State.Read()
	h.Must(errors.Join(err, os.RemoveAll(h.Path("big/data"))))
	require.NoError(t, h.Data.CheckSameVolume(l), "the directory was removed from its volume")
	h.Must(os.Rename(h.Path("big"), h.Path("unmounted")))
	require.ErrorContains(t, h.Data.CheckSameVolume(l), "has vanished", "the mount point is missing")
	h.Must(os.Mkdir(h.Path("big"), 0o700))
	require.ErrorContains(t, h.Data.CheckSameVolume(l), "has vanished", "the mount point is empty")
}
