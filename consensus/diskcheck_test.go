package consensus

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckSpace(t *testing.T) {
	dir := t.TempDir()
	scratch := openUnnamedFile(dir)
	defer scratch.Close()
	require.NoError(t, checkSpace(scratch))
	require.NoError(t, os.Remove(dir), "the directory must be empty")
	require.NoError(t, checkSpace(nil))

	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	defer full.Close()
	require.ErrorIs(t, checkSpace(full), syscall.ENOSPC)
}
