package cluster

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness"
	"matriarch/test/harness/soak"
)

// Host is a machine of its own for a node, as `ip netns exec` sees it: a network namespace, with its own /etc/hosts if there is one in /etc/netns.
type Host struct {
	Name    string
	Address string // under which the others and the test reach it: an address or a name
}

// commandPrefix is what runs a program on the node's host; nothing for a node that shares ours.
func (n *Node) commandPrefix() []string {
	if n.Group == int(fsm.NoGroup) && os.Geteuid() == 0 {
		return []string{"unshare", "--mount", "/bin/sh", "-c", withoutPostgreSQL, "-"}
	}
	if n.host == nil {
		return nil
	}
	return []string{"ip", "netns", "exec", n.host.Name}
}

// withoutPostgreSQL runs a program where neither PostgreSQL nor its account is there, as on an arbiter's host.
const withoutPostgreSQL = `set -e
for d in /usr/lib/postgresql /usr/pgsql-*; do
	[ ! -d "$d" ] || mount -t tmpfs none "$d"
done
others=$(grep -v ^postgres: /etc/passwd)
mount -t tmpfs none /mnt
echo "$others" >/mnt/passwd
mount --bind /mnt/passwd /etc/passwd
exec "$@"`

func (n *Node) at(port int) string { return net.JoinHostPort(n.IP, strconv.Itoa(port)) }

// Move says that the node's host has another address.
func (n *Node) Move(address string) {
	n.host.Address, n.IP = address, address
	n.clientMu.Lock()
	defer n.clientMu.Unlock()
	n.client = nil
}

// insideVar is set for a test that runs in namespaces of its own.
const insideVar = "MATRIARCH_TEST_INSIDE"

// InNamespaces reports whether the test runs in namespaces of its own, in which it may do to the network what it wants. If not, it runs the test
// there; the caller then has nothing left to do.
func InNamespaces(t *testing.T) bool {
	t.Helper()
	if os.Getenv(insideVar) != "" {
		return true
	}
	if testing.Short() {
		t.Skip("runs real clusters")
	}
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root; CI has it")
	}
	if out, err := exec.Command("unshare", "--net", "--pid", "--mount", "--mount-proc", "--fork", "ip", "netns").CombinedOutput(); err != nil {
		t.Skipf("this machine does not let root make namespaces: %v: %s", err, out)
	}
	run := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	cmd, err := harness.Namespaces("true", "-test.run="+run, "-test.v", "-test.timeout=30m")
	if err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(os.Environ(), insideVar+"=1", "MATRIARCH_BIN="+Program(t), fmt.Sprintf("MATRIARCH_SEED=%d", soak.Seed()))
	var out strings.Builder
	cmd.Stdin, cmd.Stdout, cmd.Stderr = nil, &out, &out
	err = cmd.Run()
	t.Log(out.String())
	if err != nil {
		t.Errorf("in namespaces of its own: %v", err)
	}
	return false
}
