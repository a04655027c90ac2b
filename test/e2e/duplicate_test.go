package e2e

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

// TestCopyOfRunningNodeExits starts a copy of a node's directory at another address, as a cloned machine would.
func TestCopyOfRunningNodeExits(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	original := c.Bootstrap("n1", "--no-citus")
	c.WaitPrimary(0)
	original.Interrupt()
	twin := c.NewNode("twin", 0)
	out, err := exec.CommandContext(t.Context(), "cp", "-aT", original.Dir, twin.Dir).CombinedOutput()
	require.NoError(t, err, "copy the node: %s", out)
	original.Start()
	c.WaitPrimary(0)
	config, err := os.ReadFile(original.Config())
	require.NoError(t, err)
	for i, advertise := range []string{twin.Peer(), original.Peer()} {
		adapted := strings.NewReplacer(original.Dir, twin.Dir, original.IP, twin.IP).Replace(string(config)) +
			"advertise: " + advertise + "\n"
		require.NoError(t, os.WriteFile(twin.Config(), []byte(adapted), 0o600))
		twin.Start()
		if code := twin.WaitExit(); code == 0 || strings.Count(twin.Log(), "is a copy of a running node") <= i {
			t.Errorf("a copy that advertises %s exits with %d:\n%s", advertise, code, twin.Log())
		}
	}
	original.Exec("postgres", "CREATE TABLE still_writable ()")
}
