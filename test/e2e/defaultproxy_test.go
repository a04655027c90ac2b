package e2e

import (
	"net"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
)

// occupyProxyPort returns a new node whose default proxy port is in use.
func occupyProxyPort(t *testing.T, c *cluster.Cluster, name string) *cluster.Node {
	n := c.NewNode(name, 0)
	l, err := net.Listen("tcp", n.ToCoordinator())
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return n
}

func wantJoinWithoutProxy(t *testing.T, n *cluster.Node, r cluster.Result) {
	t.Helper()
	if cfg, err := config.Load(n.Config()); r.Code != 0 || err != nil || len(cfg.Proxy.Listeners()) > 0 {
		t.Errorf("%+v, %+v, %v", r, cfg.Proxy, err)
	}
}

func TestDefaultProxyRefusesTakenPort(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	c.UsesDefaultProxy = true
	first := c.Bootstrap("db1", "--no-citus")
	c.WaitHealthy()
	if r := first.CLI("dsn"); !strings.Contains(r.Out, "port='6433'") {
		t.Errorf("dsn does not name the proxy: %+v", r)
	}
	n := occupyProxyPort(t, c, "db2")
	for _, r := range []cluster.Result{n.BootstrapOnly("--no-citus"), n.JoinOnly(c.Token, first.Peer())} {
		require.Equal(t, 1, r.Code, "exit code of %+v", r)
		require.Contains(t, r.Out+r.Err, "--proxy-primary off")
	}
	_, err := os.Stat(n.Config())
	require.Error(t, err, "a refused command has written the file")
	if len(c.State().Nodes) != 1 {
		t.Fatal("a refused command has added the node")
	}
	wantJoinWithoutProxy(t, n, n.JoinOnly(c.Token, first.Peer(), "--proxy-primary", "off"))
	wantJoinWithoutProxy(t, n, n.JoinOnly(c.Token, first.Peer()))
}

func TestDefaultProxyNeedsClusterWithProxy(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	c.UsesDefaultProxy = true
	first := c.Bootstrap("db1", "--no-citus", "--proxy-primary", "off")
	c.WaitHealthy()
	n := occupyProxyPort(t, c, "db2")
	wantJoinWithoutProxy(t, n, n.JoinOnly(c.Token, first.Peer()))
}
