package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/cli/demo/process"
	"matriarch/internal/config"
	"matriarch/internal/util/poll"
	"matriarch/test/harness"
	"matriarch/test/harness/driver"
	"matriarch/test/harness/pgtest"
)

// All nodes use the same ports, on different addresses.
const (
	peerPort = 7400
	apiPort  = 8008
	pgPort   = 6432
	// These are the ports of the proxies.
	coordinatorPort, workerPort, standbyPort = 6433, 6434, 6435
)

// SmallWALSegmentMB is the usual size of WAL segments in tests. Servers spend less time on creating, copying and
// archiving them than with PostgreSQL's 16 MB.
const SmallWALSegmentMB = 2

// Cluster is one cluster under test.
type Cluster struct {
	T     *testing.T
	Bin   string
	Dir   string
	Nodes []*Node // in order of creation, including nodes that have left
	Token string
	Flags []string // passed to bootstrap and join, before any extra flags
	Proxy bool     // whether new nodes run client proxies, in the mode pass unless a flag says otherwise
	// UsesDefaultProxy leaves the proxy to the defaults of bootstrap and join. Other clusters save that process.
	UsesDefaultProxy bool
	// WALSegmentMB is the size of the WAL segments that Bootstrap asks for. 0 leaves it to PostgreSQL.
	WALSegmentMB int
	// WriteInterval is the pause between the inserts of the writers that Write and WriteVia start.
	WriteInterval time.Duration
	// EditConfig changes the configuration file of each node of Bootstrap and Join before its start. It may be nil.
	EditConfig func(*config.Config)
	// DataSubdir is the parent of each data directory, relative to the node's directory. It may be empty.
	DataSubdir string
	// Hosts are the network namespaces of the nodes, in order of creation. A node without a host runs in the test's
	// namespace, on its own loopback address.
	Hosts []Host

	net  string // 127.x.y
	lock net.Listener

	broken   bool // a subtest was aborted
	watchdog *watchdog
}

// New reserves a directory and a loopback network for a cluster without nodes. The cluster does not use Citus unless
// the test changes Flags.
func New(t *testing.T) *Cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("runs real clusters")
	}
	c := &Cluster{
		T: t, Bin: Program(t), Flags: []string{"--no-citus", "--pg-bin", pgtest.Bin()}, WALSegmentMB: SmallWALSegmentMB,
		WriteInterval: writeInterval,
	}
	t.Cleanup(c.cleanUp)
	var err error
	c.Dir, err = os.MkdirTemp(root, "c-")
	if err == nil {
		err = os.Chmod(c.Dir, 0o755) //nolint:gosec // PostgreSQL's account must traverse it.
	}
	require.NoError(t, err)
	c.lock, c.net = reserveNetwork(t)
	c.watchdog = startWatchdog(t, c.Dir, hangLimit)
	return c
}

// Run runs a subtest on the cluster. If a subtest is aborted, the cluster's state is unknown, so all later subtests are
// skipped.
func (c *Cluster) Run(name string, f func(t *testing.T)) {
	whole := c.T
	defer func() { c.T = whole }()
	whole.Run(name, func(t *testing.T) {
		if c.broken {
			t.Skip("an earlier subtest was aborted")
		}
		c.T, c.broken = t, true
		c.watchdog.reset()
		defer func() { c.broken = c.broken && !t.Skipped() }()
		f(t)
		c.broken = false
	})
}

// OverrideProgram makes all agents run a shell script instead of the program with that name on the PATH.
func (c *Cluster) OverrideProgram(name, script string) {
	c.T.Helper()
	path := filepath.Join(c.programDir(), name)
	err := errors.Join(os.MkdirAll(c.programDir(), 0o755),
		os.WriteFile(path+".new", []byte("#!/bin/sh\n"+script), 0o755), os.Rename(path+".new", path))
	require.NoError(c.T, err)
}

func (c *Cluster) programDir() string { return filepath.Join(c.Dir, "programs") }

// reserveNetwork reserves a /24 of the loopback network that no other running test uses. The reservation lasts until
// the listener is closed.
func reserveNetwork(t *testing.T) (net.Listener, string) {
	t.Helper()
	for range 100 {
		prefix := fmt.Sprintf("127.%d.%d", 100+rand.IntN(150), rand.IntN(250))
		if l, err := net.Listen("tcp", prefix+".254:7399"); err == nil {
			return l, prefix
		}
	}
	t.Fatal("no free loopback network found")
	return nil, ""
}

// node assigns a name, an address and paths to a new node. It creates no files.
func (c *Cluster) node(name string, group int) *Node {
	n := &Node{
		c: c, Name: name, Group: group, IP: fmt.Sprintf("%s.%d", c.net, len(c.Nodes)+1),
		Dir: filepath.Join(c.Dir, name), bin: c.Bin,
	}
	if i := len(c.Nodes); i < len(c.Hosts) {
		n.host, n.IP = &c.Hosts[i], c.Hosts[i].Address
	}
	c.Nodes = append(c.Nodes, n)
	return n
}

// NewNode adds a node to the test without running bootstrap or join.
func (c *Cluster) NewNode(name string, group int) *Node { return c.node(name, group) }

// Named returns the node with the given name.
func (c *Cluster) Named(name string) *Node {
	c.T.Helper()
	i := slices.IndexFunc(c.Nodes, func(n *Node) bool { return n.Name == name })
	if i < 0 {
		c.T.Fatalf("no node %s", name)
	}
	return c.Nodes[i]
}

func (c *Cluster) byID(id fsm.NodeID) *Node {
	for _, n := range c.Nodes {
		if n.ID() == id {
			return n
		}
	}
	return nil
}

// HostFlags returns the flags that describe the node to bootstrap and join.
func (n *Node) HostFlags() []string {
	flags := []string{"--config", n.Config(), "--name", n.Name, "--group", fmt.Sprint(n.Group), "--state-dir", n.Dir}
	if !n.c.UsesDefaultProxy {
		flags = append(flags, "--proxy-primary", "off", "--proxy-mode", "pass")
	}
	if n.host != nil { // As on a real host, all other settings have their defaults.
		return append(append(flags, "--advertise", n.Peer()), n.c.Flags...)
	}
	flags = append(flags, "--listen", n.Peer(), "--api", n.API(), "--pg-listen", n.PG())
	if n.c.DataSubdir != "" {
		flags = append(flags, "--data-dir", n.DataDir())
	}
	if n.c.Proxy {
		flags = append(flags, "--proxy-primary", n.ToCoordinator(), "--proxy-worker", n.ToWorker(),
			"--proxy-standby", n.ToStandby())
	}
	return append(flags, n.c.Flags...)
}

// Bootstrap creates and starts the first node.
func (c *Cluster) Bootstrap(name string, extra ...string) *Node {
	c.T.Helper()
	n := c.node(name, 0)
	if c.WALSegmentMB != 0 && !slices.Contains(extra, "--adopt") && !slices.Contains(extra, "--from-backup") {
		extra = append([]string{"--initdb", fmt.Sprint("wal-segsize=", c.WALSegmentMB)}, extra...)
	}
	r := n.BootstrapOnly(extra...)
	if r.Code != 0 {
		c.T.Fatalf("bootstrap %s: exit %d\n%s%s", name, r.Code, r.Out, r.Err)
	}
	c.Token = ParseToken(c.T, r.Out)
	n.editConfig()
	n.Start()
	return n
}

func (n *Node) editConfig() {
	n.c.T.Helper()
	if n.c.EditConfig == nil {
		return
	}
	cfg, err := config.Load(n.Config())
	require.NoError(n.c.T, err)
	n.c.EditConfig(&cfg)
	require.NoError(n.c.T, cfg.Save(n.Config()))
}

// Adopt bootstraps the cluster from the node's existing database, and starts the node.
func (c *Cluster) Adopt(n *Node, flags ...string) {
	c.T.Helper()
	r := n.BootstrapOnly(append(flags, "--adopt")...)
	if r.Code != 0 {
		c.T.Fatalf("adopt %s: exit %d\n%s%s", n.DataDir(), r.Code, r.Out, r.Err)
	}
	c.Token = ParseToken(c.T, r.Out)
	n.Start()
}

// leaseTTL is shorter than the default, so that tests that wait for a lease to expire finish sooner.
const leaseTTL = "5s"

// BootstrapOnly runs the bootstrap command, but does not start the node.
func (n *Node) BootstrapOnly(extra ...string) Result {
	n.c.T.Helper()
	return n.cli("",
		slices.Concat([]string{"--output", "json", "bootstrap", "--ttl", leaseTTL}, n.HostFlags(), extra)...)
}

// ParseToken returns the join token in the JSON output of bootstrap or `token create`.
func ParseToken(t testing.TB, out string) string {
	t.Helper()
	token, err := driver.ParseToken([]byte(out), nil)
	require.NoError(t, err)
	return token
}

// Join adds nodes to a group and starts them.
func (c *Cluster) Join(group int, names ...string) []*Node {
	c.T.Helper()
	var out []*Node
	for _, name := range names {
		n := c.node(name, group)
		c.Eventually(name+" joins the cluster", func() error {
			if r := n.JoinOnly(c.Token, c.Nodes[0].Peer()); r.Code != 0 {
				return fmt.Errorf("exit %d: %s", r.Code, r.Err)
			}
			return nil
		})
		n.editConfig()
		n.Start()
		out = append(out, n)
	}
	return out
}

// JoinArbiter adds an arbiter and starts it.
func (c *Cluster) JoinArbiter(name string, extra ...string) *Node {
	c.T.Helper()
	n := c.node(name, int(fsm.NoGroup))
	args := []string{
		"--output", "json", "join", c.Nodes[0].Peer(), "--token", c.Token, "--arbiter", "--config", n.Config(),
		"--name", n.Name, "--state-dir", n.Dir, "--listen", n.Peer(),
		"--api", n.API(),
	}
	if r := n.cli("", append(args, extra...)...); r.Code != 0 {
		c.T.Fatalf("join %s: exit %d\n%s%s", name, r.Code, r.Out, r.Err)
	}
	n.Start()
	return n
}

// JoinOnly runs the join command once, but does not start the node.
func (n *Node) JoinOnly(token, addr string, extra ...string) Result {
	n.c.T.Helper()
	return n.cli("",
		slices.Concat([]string{"--output", "json", "join", addr, "--token", token}, n.HostFlags(), extra)...)
}

// NewToken creates a join token through the node.
func (n *Node) NewToken(args ...string) string {
	n.c.T.Helper()
	r := n.CLI(append([]string{"--output", "json", "token", "create"}, args...)...)
	if r.Code != 0 {
		n.c.T.Fatalf("create a token: %s", r.Err)
	}
	return ParseToken(n.c.T, r.Out)
}

// Eventually calls check until it returns nil. After three minutes, it fails the test with the last error.
func (c *Cluster) Eventually(what string, check func() error) {
	c.T.Helper()
	c.watchdog.reset()
	require.NoError(c.T, driver.Retry(c.T.Context(), waitLimit, waitPoll, check), what)
}

// Catch is Eventually for a state that passes quickly and cannot be held. It polls steadily, which costs CPU time.
func (c *Cluster) Catch(what string, isReached func() bool) {
	c.T.Helper()
	c.watchdog.reset()
	ctx, cancel := context.WithTimeout(c.T.Context(), waitLimit)
	defer cancel()
	require.NoError(c.T, poll.Until(ctx, catchPoll, func() (bool, error) { return isReached(), nil }), what)
}

const (
	// waitLimit is the timeout for steps that take seconds on an idle machine.
	waitLimit = 3 * time.Minute
	waitPoll  = 50 * time.Millisecond
	catchPoll = 20 * time.Millisecond
)

// cleanUp kills the remaining processes and removes the cluster's directory. It saves the logs of a failed test first.
func (c *Cluster) cleanUp() {
	if c.Dir == "" {
		return
	}
	if c.T.Failed() {
		c.saveLogs()
	}
	if err := killBelow(c.Dir); err != nil {
		c.T.Error(err)
	}
	if c.lock != nil {
		_ = c.lock.Close()
	}
	if os.Getenv("MATRIARCH_KEEP") == "" {
		_ = os.RemoveAll(c.Dir)
	} else {
		c.T.Log("kept", c.Dir)
	}
}

// saveLogs copies the logs to the test's artifacts and shows the end of each.
func (c *Cluster) saveLogs() {
	if st, err := c.status(); err == nil {
		c.T.Logf("the cluster at the end:\n%s", describe(st))
	} else {
		c.T.Logf("the cluster at the end: %v", err)
	}
	for _, n := range c.Nodes {
		for _, path := range []string{
			n.LogFile(), filepath.Join(n.Dir, "sentinel.log"),
			filepath.Join(n.Dir, "postgresql.log"), filepath.Join(n.Dir, "pg", "local.json"),
		} {
			b, err := os.ReadFile(path)
			if err != nil {
				continue
			}
			name := n.Name + "-" + filepath.Base(path)
			_ = os.WriteFile(filepath.Join(c.T.ArtifactDir(), name), b, 0o600)
			c.T.Logf("end of %s:\n%s", name, tail(b, 25))
		}
	}
}

func tail(b []byte, lines int) string {
	all := strings.Split(string(bytes.TrimSpace(b)), "\n")
	all = all[max(0, len(all)-lines):]
	for i := range all {
		all[i] = "  " + all[i][:min(len(all[i]), 400)]
	}
	return strings.Join(all, "\n")
}

func killBelow(dir string) error {
	return process.KillAll(func() ([]process.Process, error) { return process.List(harness.Below(dir)) })
}
