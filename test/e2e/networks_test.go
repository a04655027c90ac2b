package e2e

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// network describes how three hosts reach each other and the test. Each host is a network namespace that is connected
// to the test's bridge, br0.
type network struct {
	name string
	// address returns the address at which the other hosts reach host i (1 to 3).
	address func(i int) string
	// bridgeScript configures the test's side, and hostScript configures host i. Both are shell scripts. In
	// hostScript, `h` runs `ip` in the namespace of the host.
	bridgeScript string
	hostScript   func(i int) string
	// extraSteps, if set, runs after the steps that all networks share.
	extraSteps func(t *testing.T, c *cluster.Cluster, w *cluster.Writer)
}

func formatWithHostNumber(format string) func(int) string {
	return func(i int) string { return fmt.Sprintf(format, i) }
}

// hostsFilesScript writes the hosts files of the test and of every host. Members use the short names, but
// a reverse lookup returns the long names. As on Debian, each host resolves its own name to 127.0.1.1.
const hostsFilesScript = `for i in 1 2 3; do echo "10.77.0.$i db$i.example.org db$i"; done |
	tee /etc/hosts >/etc/netns/all
for i in 1 2 3; do
	mkdir -p /etc/netns/h$i
	{ echo "127.0.1.1 db$i.example.org db$i"; cat /etc/netns/all; } >/etc/netns/h$i/hosts
done`

var networks = []network{
	{
		name: "IPv6 only", address: formatWithHostNumber("fd00:77::%d"),
		bridgeScript: "ip addr add fd00:77::fe/64 dev br0 nodad",
		hostScript:   formatWithHostNumber("h addr add fd00:77::%d/64 dev eth0 nodad"),
	},
	{
		name: "names", address: formatWithHostNumber("db%d"),
		bridgeScript: "ip addr add 10.77.0.254/24 dev br0\n" + hostsFilesScript,
		hostScript:   formatWithHostNumber("h addr add 10.77.0.%d/24 dev eth0"),
		extraSteps:   failOverWithoutDNS,
	},
	{
		name: "new addresses", address: formatWithHostNumber("10.77.0.%d"),
		bridgeScript: "ip addr add 10.77.0.254/24 dev br0",
		hostScript:   formatWithHostNumber("h addr add 10.77.0.%d/24 dev eth0"),
		extraSteps:   changeAllAddresses,
	},
	{
		name: "connections come from a second address", address: formatWithHostNumber("10.77.0.%d"),
		bridgeScript: "ip addr add 10.77.0.254/24 dev br0; ip addr add 10.78.0.254/24 dev br0",
		hostScript: formatWithHostNumber("h addr add 10.77.0.%[1]d/24 dev eth0; " +
			"h addr add 10.78.0.%[1]d/24 dev eth0; h route replace 10.77.0.0/24 dev eth0 src 10.78.0.%[1]d"),
	},
	{
		// Each host has a private subnet. The router gives the host a public address, and all connections to that
		// address appear to come from the router.
		name: "address translation", address: formatWithHostNumber("10.77.0.%d"),
		bridgeScript: `ip addr add 10.77.0.254/24 dev br0
for i in 1 2 3; do ip addr add 10.77.0.$i/32 dev lo; ip addr add 192.168.$i.1/24 dev br0; done
echo 1 >/proc/sys/net/ipv4/ip_forward
nft -f - <<X
table ip nat {
  map inside {
    type ipv4_addr : ipv4_addr;
    elements = { 10.77.0.1 : 192.168.1.2, 10.77.0.2 : 192.168.2.2, 10.77.0.3 : 192.168.3.2 }
  }
  chain in { type nat hook prerouting priority -100; dnat to ip daddr map @inside; }
  chain own { type nat hook output priority -100; dnat to ip daddr map @inside; }
  chain out { type nat hook postrouting priority 100; ip daddr 192.168.0.0/16 masquerade; }
}
X`,
		hostScript: formatWithHostNumber("h addr add 192.168.%[1]d.2/24 dev eth0; " +
			"h route add default via 192.168.%[1]d.1"),
	},
}

// failOverWithoutDNS runs a failover while the members cannot resolve host names, as if the name server were down. The
// test's own clients still resolve the names. The lost primary is also the Raft leader, and the other nodes have just
// started, so they have no connection to each other yet.
func failOverWithoutDNS(t *testing.T, c *cluster.Cluster, w *cluster.Writer) {
	mustRun(t, c.Nodes[0], "config", "set", "leader_avoid=false")
	mustRun(t, c.Nodes[0], "transfer-leader", c.WaitPrimary(0).Name)
	for _, n := range others(c.Nodes, c.WaitPrimary(0)) {
		n.Stop()
		n.Start()
		c.WaitHealthy()
	}
	runShell(t, `for i in 1 2 3; do
	cp /etc/netns/h$i/hosts /etc/netns/h$i.hosts; : >/etc/netns/h$i/hosts
	echo "nameserver 10.77.0.200" >/etc/netns/h$i/resolv.conf
done`)
	for _, n := range c.Nodes {
		mustRun(t, n, "list")
	}
	old := c.WaitPrimary(0)
	old.PowerOff()
	c.WaitPrimary(0, old)
	w.WaitAck()
	old.Start()
	runShell(t, `for i in 1 2 3; do cat /etc/netns/h$i.hosts >/etc/netns/h$i/hosts; done`)
	c.WaitHealthy()
}

// changeAllAddresses changes the address of every host while all nodes are down. Each node is then configured with its
// own new address and the address of one peer.
func changeAllAddresses(t *testing.T, c *cluster.Cluster, w *cluster.Writer) {
	w.Stop()
	for _, n := range c.Nodes {
		n.Interrupt()
	}
	runShell(t, `ip addr add 10.79.0.254/24 dev br0
for i in 1 2 3; do ip -n h$i addr flush dev eth0; ip -n h$i addr add 10.79.0.$i/24 dev eth0; done`)
	for i, n := range c.Nodes {
		n.Move(fmt.Sprintf("10.79.0.%d", i+1))
	}
	for i, n := range c.Nodes {
		const script = `sed -i 's/^advertise:.*/advertise: %[1]s/' %[2]s && echo 'peers: ["%[3]s"]' >>%[2]s`
		runShell(t, fmt.Sprintf(script, n.Peer(), n.Config(), c.Nodes[(i+1)%3].Peer()))
		n.Start()
	}
	c.WaitHealthy()
}

func runShell(t *testing.T, script string) {
	t.Helper()
	out, err := exec.Command("bash", "-ec", script).CombinedOutput()
	require.NoError(t, err, "%s: %s", script, out)
}

func (n network) script() string {
	b := `mkdir -p /run/netns /etc/netns
mount -t tmpfs tmpfs /run/netns; mount -t tmpfs tmpfs /etc/netns
cp /etc/hosts /etc/netns/hosts.test; mount --bind /etc/netns/hosts.test /etc/hosts
` + harness.Switch(3) + n.bridgeScript + "\n"
	for i := 1; i <= 3; i++ {
		b += fmt.Sprintf("h() { ip -n h%d \"$@\"; }\n%s\n", i, n.hostScript(i))
	}
	return b
}

// TestNetworks checks that the commands of the README create a cluster on hosts that are not on one flat subnet, and
// that the cluster survives a failover and a switchover.
func TestNetworks(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for _, n := range networks {
		t.Run(strings.ReplaceAll(n.name, " ", "_"), func(t *testing.T) {
			t.Parallel()
			if !cluster.InNamespaces(t) {
				return
			}
			runShell(t, n.script())
			c := cluster.New(t)
			for i := 1; i <= 3; i++ {
				c.Hosts = append(c.Hosts, cluster.Host{Name: fmt.Sprintf("h%d", i), Address: n.address(i)})
			}
			c.Bootstrap("n1")
			c.Join(0, "n2", "n3")
			c.WaitHealthy()
			w := c.Write(0)
			for _, node := range c.Nodes {
				mustRun(t, node, "list")
			}
			failOverAndWrite(c)
			mustRun(t, c.Nodes[0], "switchover", "--group", "0", "--yes")
			w.WaitAck()
			c.WaitHealthy()
			if n.extraSteps != nil {
				n.extraSteps(t, c, w)
			}
			w.Check()
		})
	}
}
