package container

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCACopyFollowsOnlyChangesOfTheNode(t *testing.T) {
	c := caCopy{from: filepath.Join(t.TempDir(), "ca.crt"), to: filepath.Join(t.TempDir(), "ca.crt")}
	update := func() string {
		require.NoError(t, c.update())
		text, _ := os.ReadFile(c.to)
		return string(text)
	}
	require.Empty(t, update())
	writeFile(t, c.from, "first")
	require.Equal(t, "first", update())
	writeFile(t, c.to, "of another node")
	require.Equal(t, "of another node", update())
	writeFile(t, c.from, "second")
	require.Equal(t, "second", update())
}
