package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/cli/demo/process"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/pgmanager/fence"
	"matriarch/test/harness"
	"matriarch/test/harness/driver"
	"matriarch/transport"
)

// Node is one host under test.
type Node struct {
	c     *Cluster
	Name  string
	Group int
	IP    string // an IP address or a host name
	Dir   string // the state directory

	host *Host // nil if the node runs in the test's network namespace

	bin    string
	cmd    *exec.Cmd
	exited chan struct{} // closed when cmd has ended

	clientMu sync.Mutex
	client   *admin.Client // reused between calls of Status
}

// Addresses and paths.
func (n *Node) Peer() string { return n.at(peerPort) }
func (n *Node) API() string  { return n.at(apiPort) }
func (n *Node) PG() string {
	if n.host != nil {
		return n.at(5432)
	}
	return n.at(pgPort)
}
func (n *Node) Config() string  { return n.Dir + ".yml" }
func (n *Node) LogFile() string { return n.Dir + ".log" }
func (n *Node) DataDir() string { return filepath.Join(n.Dir, n.c.DataSubdir, "pgdata") }
func (n *Node) Socket() string  { return filepath.Join(n.Dir, "sentinel.sock") }

// Addresses of the node's proxies.
func (n *Node) ToCoordinator() string { return fmt.Sprintf("%s:%d", n.IP, coordinatorPort) }
func (n *Node) ToWorker() string      { return fmt.Sprintf("%s:%d", n.IP, workerPort) }
func (n *Node) ToStandby() string     { return fmt.Sprintf("%s:%d", n.IP, standbyPort) }

// ID returns the node's UUID, or "" if the node does not belong to a cluster yet.
func (n *Node) ID() fsm.NodeID {
	id, err := statedir.Dir(n.Dir).Load()
	if err != nil {
		return ""
	}
	return id.NodeID
}

// Member returns the record from which the names of the node's slot and WAL receiver are derived.
func (n *Node) Member() fsm.Node { return fsm.Node{ID: n.ID(), Name: n.Name} }

// CLI runs the program with the node's configuration.
func (n *Node) CLI(args ...string) Result {
	n.c.T.Helper()
	return n.cli("", append([]string{"--config", n.Config()}, args...)...)
}

// CLIWithInput runs a command with the node's configuration and the given standard input.
func (n *Node) CLIWithInput(stdin string, args ...string) Result {
	n.c.T.Helper()
	return n.cli(stdin, append([]string{"--config", n.Config()}, args...)...)
}

// Start runs the agent. It does not wait.
func (n *Node) Start() {
	n.c.T.Helper()
	line := slices.Concat(n.commandPrefix(), []string{"/bin/sh"},
		restrictedShellArgs(true, n.bin, "run", "--config", n.Config()))
	cmd := exec.Command(line[0], line[1:]...)
	// Newer versions of pgBackRest run only one restore of a stanza on a host, and each node stands for a host.
	cmd.Env = append(os.Environ(), "PGBACKREST_LOCK_PATH=/tmp/pgbackrest/"+n.IP,
		"PATH="+n.c.programDir()+":"+os.Getenv("PATH"))
	if err := driver.StartService(cmd, n.LogFile()); err != nil {
		n.c.T.Fatalf("start %s: %v", n.Name, err)
	}
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	n.cmd, n.exited = cmd, exited
}

// UseBinary makes the node run another binary from the next Start on.
func (n *Node) UseBinary(bin string) { n.bin = bin }

// Running reports whether the agent's process exists, even if it is frozen.
func (n *Node) Running() bool {
	if n.cmd == nil {
		return false
	}
	select {
	case <-n.exited:
		return false
	default:
		return true
	}
}

// WaitExit waits until the agent has ended and returns its exit code.
func (n *Node) WaitExit() int {
	n.c.T.Helper()
	select {
	case <-n.exited:
	case <-time.After(waitLimit):
		n.c.T.Fatalf("%s has not ended after %s", n.Name, waitLimit)
	}
	return n.cmd.ProcessState.ExitCode()
}

// Stop terminates the agent with SIGTERM, as a supervisor would. PostgreSQL keeps running.
func (n *Node) Stop() {
	n.c.T.Helper()
	n.stopWith(syscall.SIGTERM)
}

// Interrupt shuts down the agent and PostgreSQL cleanly.
func (n *Node) Interrupt() {
	n.c.T.Helper()
	n.stopWith(syscall.SIGINT)
}

func (n *Node) stopWith(sig syscall.Signal) {
	n.c.T.Helper()
	n.Signal(Agent, sig)
	if code := n.WaitExit(); code != 0 {
		n.c.T.Fatalf("%s ended with code %d after %s", n.Name, code, sig)
	}
}

// Component is one of a node's processes.
type Component string

// These are the components of a node.
const (
	Agent      Component = "agent"
	Sentinel   Component = "sentinel"
	Postmaster Component = "postmaster"
	Proxy      Component = "proxy"
)

// PID returns the process ID of a component, or 0 if the component is not running.
func (n *Node) PID(p Component) int {
	switch p {
	case Agent:
		if n.Running() {
			return n.cmd.Process.Pid
		}
	case Postmaster:
		return harness.Postmaster(n.inDataDir())
	case Sentinel, Proxy:
		for _, x := range n.processes() {
			if len(x.Args) > 2 && x.Args[1] == string(p) {
				return x.PID
			}
		}
	}
	return 0
}

// Signal sends a signal to a component. It fails the test if the component is not running.
func (n *Node) Signal(p Component, sig syscall.Signal) {
	n.c.T.Helper()
	pid := n.PID(p)
	if pid == 0 {
		n.c.T.Fatalf("%s to the %s of %s: the process is not running", sig, p, n.Name)
	}
	require.NoError(n.c.T, process.Signal(pid, sig))
}

// Kill9 kills a component with SIGKILL and waits until the process is gone. It returns the time of the kill.
func (n *Node) Kill9(p Component) time.Time {
	n.c.T.Helper()
	pid, at := n.PID(p), time.Now()
	n.Signal(p, syscall.SIGKILL)
	n.c.Eventually(fmt.Sprintf("the %s of %s is gone", p, n.Name), func() error {
		left, err := process.List(func(x process.Process) bool { return x.PID == pid })
		if len(left) > 0 {
			err = fmt.Errorf("%s is still running", left[0])
		}
		return err
	})
	if p == Agent {
		n.WaitExit()
	}
	return at
}

// PowerOff kills all processes of the node together, and returns the time of the kill.
func (n *Node) PowerOff() time.Time {
	n.c.T.Helper()
	at := time.Now()
	PowerOff(n.c.T, n)
	return at
}

// PowerOff kills all processes of the given nodes together.
func PowerOff(t testing.TB, nodes ...*Node) {
	t.Helper()
	err := process.KillAll(func() (all []process.Process, err error) {
		for _, n := range nodes {
			all = append(all, n.processes()...)
		}
		return all, nil
	})
	require.NoError(t, err)
	for _, n := range nodes {
		if n.cmd != nil {
			_ = n.cmd.Process.Kill() // The scan misses an agent whose shell is just executing it.
			n.WaitExit()
		}
	}
}

// processes returns all processes of the node, including those of PostgreSQL.
func (n *Node) processes() []process.Process { return processesBelow(n.Dir) }

func (n *Node) inDataDir() []process.Process {
	return slices.DeleteFunc(n.processes(), func(p process.Process) bool { return p.Cwd != n.DataDir() })
}

func processesBelow(dir string) []process.Process {
	all, _ := process.List(harness.Below(dir)) // Reading /proc does not fail.
	return all
}

// Processes describes the node's running processes, for messages.
func (n *Node) Processes() []string {
	var out []string
	for _, p := range n.processes() {
		out = append(out, p.String())
	}
	return out
}

// PostgresProcesses counts the processes whose working directory is the data directory.
func (n *Node) PostgresProcesses() int { return len(n.inDataDir()) }

// FreezeSenders stops the WAL senders with SIGSTOP, so that the standbys receive no more WAL.
func (n *Node) FreezeSenders() { n.freeze("walsender") }

// FreezeReceiver stops the WAL receiver with SIGSTOP. The standby still appears to be streaming.
func (n *Node) FreezeReceiver() { n.freeze("walreceiver") }

// FreezeLogger stops the logging collector with SIGSTOP, which simulates a hanging log disk.
func (n *Node) FreezeLogger() { n.freeze("logger") }

func (n *Node) freeze(kind string) {
	n.c.T.Helper()
	found := 0
	for _, p := range n.inDataDir() {
		if strings.Contains(p.String(), kind) {
			found++
			require.NoError(n.c.T, process.Signal(p.PID, syscall.SIGSTOP))
		}
	}
	if found == 0 {
		n.c.T.Fatalf("%s has no %s", n.Name, kind)
	}
}

// Freeze stops a component with SIGSTOP until Thaw is called. It returns the time of the signal.
func (n *Node) Freeze(p Component) time.Time {
	n.c.T.Helper()
	at := time.Now()
	n.Signal(p, syscall.SIGSTOP)
	return at
}

// FreezeAll stops all processes of the node with SIGSTOP, so that its connections stay open but get no answers. It
// returns the time of the signal. Only PowerOff is useful afterwards.
func (n *Node) FreezeAll() time.Time {
	n.c.T.Helper()
	at := time.Now()
	for range 2 { // The second pass catches processes that were just starting.
		for _, p := range n.processes() {
			_ = process.Signal(p.PID, syscall.SIGSTOP)
		}
	}
	return at
}

// Thaw resumes a frozen component.
func (n *Node) Thaw(p Component) {
	n.c.T.Helper()
	n.Signal(p, syscall.SIGCONT)
}

// SentinelStatus returns the sentinel's status, without connecting as its agent.
func (n *Node) SentinelStatus() (fence.Status, error) {
	ctx, cancel := context.WithTimeout(n.c.T.Context(), time.Second)
	defer cancel()
	return fence.Peek(ctx, n.Socket())
}

// Status returns the status as this node reports it. It never asks another node.
func (n *Node) Status() (st view.Status, err error) {
	n.clientMu.Lock()
	defer n.clientMu.Unlock()
	if n.client == nil {
		n.client, err = n.newAdminClient()
		if err != nil {
			return st, err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	st, err = n.client.Status(ctx) // The node's certificate may have changed.
	if err != nil {
		n.client.Close()
		n.client = nil
	}
	return st, err
}

// newAdminClient creates a client that uses the node's own certificate.
func (n *Node) newAdminClient() (*admin.Client, error) {
	dir := statedir.Dir(n.Dir)
	self, err := dir.Load()
	if err != nil {
		return nil, err
	}
	tls, err := dir.TLS()
	if err != nil {
		return nil, err
	}
	peer := statedir.Peer{ID: self.NodeID, Name: self.Name, Addr: n.Peer()}
	client := transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: tls})
	return admin.NewClient(self, []statedir.Peer{peer}, client), nil
}

// Log returns the agent's log so far.
func (n *Node) Log() string {
	b, err := os.ReadFile(n.LogFile())
	if err != nil {
		return ""
	}
	return string(b)
}
