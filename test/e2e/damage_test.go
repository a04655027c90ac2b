package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestDamagedFiles damages a node's Raft store and its control file, and follows the advice that Matriarch gives.
func TestDamagedFiles(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	p := c.WaitPrimary(0)
	s, other := others(nodes, p)[0], others(nodes, p)[1]
	expect := func(n *cluster.Node, command string, succeeds bool, want string) error {
		r := n.CLI(strings.Fields(command)...)
		if (r.Code == 0) != succeeds || !strings.Contains(r.Out+r.Err, want) {
			return fmt.Errorf("%s: want %q, got exit %d\n%s%s", command, want, r.Code, r.Out, r.Err)
		}
		return nil
	}
	must := func(t *testing.T, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	countSetAside := func(n *cluster.Node) int {
		found, _ := filepath.Glob(n.DataDir() + ".set-aside-*")
		return len(found)
	}
	controlFile := func(n *cluster.Node) string { return filepath.Join(n.DataDir(), "global", "pg_control") }

	c.Run("Raft store", func(t *testing.T) {
		must(t, expect(s, "reset-raft --yes", false, "stop it first"))
		s.PowerOff()
		store := filepath.Join(s.Dir, "raft", "raft.db")
		must(t, os.Truncate(store, int64(3*os.Getpagesize())))
		must(t, expect(s, "run", false, store+": it is truncated"))
		must(t, expect(s, "doctor", false, "matriarch reset-raft"))
		must(t, expect(s, "reset-raft --yes", true, "raft/damaged-"))
		s.Start()
		c.WaitHealthy()
		if countSetAside(s) != 0 {
			t.Error("the node was cloned")
		}
	})

	c.Run("a standby's files", func(t *testing.T) {
		s.PowerOff()
		must(t, os.Remove(filepath.Join(s.DataDir(), "PG_VERSION")))
		must(t, os.Chmod(controlFile(s), 0))
		s.Start()
		c.Eventually("the status names reinit", func() error {
			r := p.CLI("status")
			if !strings.Contains(r.Out, "matriarch reinit "+s.Name) || !strings.Contains(r.Out, "permission denied") {
				return fmt.Errorf("%s%s", r.Out, r.Err)
			}
			return nil
		})
		must(t, expect(p, "reinit --yes --one-copy "+s.Name, false, "no other node has"))
		must(t, expect(p, "reinit --yes --wait "+s.Name, true, "was cloned"))
		c.WaitHealthy()
		if countSetAside(s) != 1 {
			t.Error("the damaged directory was not retained")
		}
	})

	c.Run("the last primary's control file", func(t *testing.T) {
		cluster.PowerOff(t, nodes...)
		intact, err := os.ReadFile(controlFile(p))
		must(t, err)
		must(t, os.Truncate(controlFile(p), 0))
		p.Start()
		s.Start() // Only p and the third node may have the last commits.
		c.Eventually("the election waits", func() error {
			if g := c.GroupState(0); g.HasHolder() {
				return fmt.Errorf("the lease is held in epoch %s", g.Epoch)
			}
			return expect(s, "explain", true, "is damaged")
		})
		must(t, expect(s, "reinit --yes "+p.Name, false, "may have the last copy"))
		must(t, os.WriteFile(controlFile(p), intact, 0o600))
		c.WaitPrimary(0)
		other.Start()
		c.WaitHealthy()
	})

	w.Check()
}
