package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"matriarch/test/harness"
)

// network is a bridge in this process's namespace, with one namespace per host attached to it. Partitions are rules on
// the bridge and affect only traffic between hosts. This process can therefore reach every host, and no host sees a
// rule.
type network struct {
	mu    sync.Mutex
	rules map[int][]string // by fault ID
}

// controller is the address of this process.
const controller = "10.77.0.254"

func ip(i int) string               { return fmt.Sprintf("10.77.0.%d", i+1) }
func host(i int) string             { return fmt.Sprintf("h%d", i+1) }
func swPort(i int) string           { return fmt.Sprintf("sw%d", i+1) }
func nsFile(i int) string           { return "/run/netns/" + host(i) }
func from(i int) string             { return "ip saddr " + ip(i) + " " }
func to(i int) string               { return "ip daddr " + ip(i) + " " }
func cut(a, b int) string           { return from(a) + to(b) + "drop" }
func cutBothWays(a, b int) []string { return []string{cut(a, b), cut(b, a)} }

// cutPort returns rules that drop a host's incoming and outgoing traffic for one TCP port.
func cutPort(i, port int) []string {
	var out []string
	for _, dir := range []string{from(i), to(i)} {
		for _, end := range []string{"dport", "sport"} {
			out = append(out, fmt.Sprintf("%stcp %s %d drop", dir, end, port))
		}
	}
	return out
}

func lossRules(i, percent int) []string {
	return []string{
		fmt.Sprintf("%snumgen random mod 100 < %d drop", from(i), percent),
		fmt.Sprintf("%snumgen random mod 100 < %d drop", to(i), percent),
	}
}

func sh(script string) error {
	out, err := exec.Command("bash", "-ec", script).CombinedOutput() //nolint:noctx // takes milliseconds
	if err != nil {
		return fmt.Errorf("%s: %w: %s", strings.TrimSpace(script), err, out)
	}
	return nil
}

func newNetwork(hosts int) (*network, error) {
	var b strings.Builder
	b.WriteString(harness.Switch(hosts) + "ip addr add " + controller + "/24 dev br0\nip link set lo up\n")
	for i := range hosts {
		fmt.Fprintf(&b, "ip -n %s addr add %s/24 dev eth0\n", host(i), ip(i))
	}
	if err := sh(b.String()); err != nil {
		return nil, fmt.Errorf("build the network: %w", err)
	}
	n := &network{rules: map[int][]string{}}
	return n, n.load()
}

// pinNeighbours gives the hosts static ARP entries. A failed ARP request would otherwise show a sender that its peer is
// lost, which a routed network need not do.
func pinNeighbours(hosts int) error {
	mac := func(i int) string { return fmt.Sprintf("02:00:00:00:00:%02x", i+1) }
	var b strings.Builder
	for i := range hosts {
		fmt.Fprintf(&b, "ip -n %s -batch - <<END\nlink set eth0 address %s\n", host(i), mac(i))
		for peer := range hosts {
			if peer != i {
				fmt.Fprintf(&b, "neigh replace %s lladdr %s dev eth0 nud permanent\n", ip(peer), mac(peer))
			}
		}
		b.WriteString("END\n")
	}
	return sh(b.String())
}

func (n *network) set(fault int, rules []string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rules[fault] = rules
	return n.load()
}

func (n *network) load() error {
	var b strings.Builder
	b.WriteString("table bridge chaos\ndelete table bridge chaos\n" +
		"table bridge chaos {\nchain c {\ntype filter hook forward priority 0;\n")
	for _, rules := range n.rules {
		b.WriteString(strings.Join(rules, "\n") + "\n")
	}
	b.WriteString("}\n}\n")
	cmd := exec.Command("nft", "-f", "-") //nolint:noctx // takes milliseconds
	cmd.Stdin = strings.NewReader(b.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s in\n%s", err, out, b.String())
	}
	return nil
}

// rejectPeers makes a host's firewall answer the TCP packets from and to the other nodes with resets, and drop their
// other packets. A bridge cannot reject the packets that it forwards.
func rejectPeers(_ context.Context, _ fault, t int) (func() error, error) {
	peers := ip(0) + "-" + ip(len(groupOf)-1)
	chain := func(hook, field string) string {
		return fmt.Sprintf(`chain %[1]s {
			type filter hook %[1]s priority 0
			ip %[2]s != %[3]s accept
			ip %[2]s %[4]s accept
			tcp flags rst accept
			meta l4proto tcp reject with tcp reset
			drop
		}
		`, hook, field, peers, ip(t))
	}
	nft := func(script string) error { return sh("nsenter --net=" + nsFile(t) + " nft '" + script + "'") }
	return func() error { return nft("delete table ip firewall") },
		nft("table ip firewall {\n" + chain("input", "saddr") + chain("output", "daddr") + "}")
}

func link(i int, state string) error { return sh("ip link set " + swPort(i) + " " + state) }

const (
	delayLeast, delayMore = 40 * time.Millisecond, 30 * time.Millisecond
)

// slowLink delays the packets that other hosts send to host i. It uses netem if the kernel has it, and otherwise a
// netfilter queue that this program serves. If neither works, it limits the bandwidth instead.
func slowLink(i, fault int) (func() error, error) {
	unslow := func() error { return sh("tc qdisc del dev " + swPort(i) + " root") }
	delay, jitter := (delayLeast + delayMore/2).Milliseconds(), (delayMore / 2).Milliseconds()
	if sh(fmt.Sprintf("tc qdisc replace dev %s root netem delay %dms %dms", swPort(i), delay, jitter)) == nil {
		return unslow, nil
	}
	queue := uint16(fault)            //nolint:gosec // fault IDs are small
	rules := func(do string) string { // the controller's packets are not delayed
		const iptables = "nsenter --net=%[1]s iptables -w 5 %[2]s INPUT "
		return fmt.Sprintf(iptables+"-s 10.77.0.0/24 -j NFQUEUE --queue-num %[3]d --queue-bypass\n"+
			iptables+"-s %[4]s -j ACCEPT", nsFile(i), do, queue, controller)
	}
	if d, err := newDelayer(i, queue, delayLeast, delayMore); err == nil {
		if sh(rules("-I")) == nil {
			return func() error { err := sh(rules("-D")); d.close(); return err }, nil
		}
		d.close()
	}
	return unslow, sh("tc qdisc replace dev " + swPort(i) + " root tbf rate 1mbit burst 16kb latency 300ms")
}

// process is a process that runs on a host.
type process struct {
	pid, parent int
	name, args  string
}

// processes returns the processes in the network namespace of host i, except zombies.
func processes(i int) ([]process, error) {
	var st syscall.Stat_t
	if err := syscall.Stat(nsFile(i), &st); err != nil {
		return nil, fmt.Errorf("processes of %s: %w", host(i), err)
	}
	own := fmt.Sprintf("net:[%d]", st.Ino)
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	var out []process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if ns, err := os.Readlink("/proc/" + e.Name() + "/ns/net"); err != nil || ns != own {
			continue
		}
		stat, err := os.ReadFile("/proc/" + e.Name() + "/stat")
		end := strings.LastIndexByte(string(stat), ')')
		if err != nil || end < 0 {
			continue
		}
		f := strings.Fields(string(stat[end+1:]))
		if len(f) < 2 || f[0] == "Z" {
			continue
		}
		p := process{pid: pid, name: string(stat[strings.IndexByte(string(stat), '(')+1 : end])}
		p.parent, _ = strconv.Atoi(f[1])
		args, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline")
		p.args = strings.ReplaceAll(string(args), "\x00", " ")
		out = append(out, p)
	}
	return out, nil
}

// selectProcesses returns the agent, the sentinel, the proxy, all of PostgreSQL, the WAL receiver, the postmaster, one
// backend (chosen by pick) or, for any other value of what, all processes.
func selectProcesses(all []process, what string, pick int) []process {
	server := map[int]bool{}
	for _, p := range all {
		server[p.pid] = p.name == "postgres"
	}
	out := slices.DeleteFunc(slices.Clone(all), func(p process) bool {
		switch what {
		case "agent":
			return !strings.Contains(p.args, " run --config ") && !strings.Contains(p.args, patroniConfigFile)
		case "sentinel":
			return !strings.Contains(p.args, " sentinel ")
		case "proxy":
			return !strings.Contains(p.args, " proxy --socket-dir ")
		case "postgres":
			return p.name != "postgres"
		case "walreceiver":
			return p.name != "postgres" || !strings.Contains(p.args, " walreceiver ")
		case "postmaster":
			return p.name != "postgres" || server[p.parent]
		case "backend":
			return p.name != "postgres" || !server[p.parent]
		}
		return false
	})
	if what == "backend" && len(out) > 0 {
		return out[pick%len(out) : pick%len(out)+1]
	}
	return out
}

func signalAll(ps []process, sig syscall.Signal) error {
	var errs []error
	for _, p := range ps {
		if err := syscall.Kill(p.pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
			errs = append(errs, fmt.Errorf("%s to %d: %w", sig, p.pid, err))
		}
	}
	return errors.Join(errs...)
}
