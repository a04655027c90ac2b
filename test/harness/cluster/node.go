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
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/demo/process"
	"matriarch/internal/identity"
	"matriarch/internal/view"
	"matriarch/pgmanager/fence"
	"matriarch/test/harness"
	"matriarch/transport"
)

// Node is one host under test.
type Node struct {
	c     *Cluster
	Name  string
	Group int
	IP    string // or the name of its host
	Dir   string // the state directory

	host *Host // of its own; nil: ours

	bin    string
	cmd    *exec.Cmd
	exited chan struct{} // closed when cmd has ended

	clientMu sync.Mutex
	client   *admin.Client // kept from one Status to the next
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

// ID is the node's UUID; empty before it belongs to a cluster.
func (n *Node) ID() fsm.NodeID {
	id, err := identity.Dir(n.Dir).Load()
	if err != nil {
		return ""
	}
	return id.NodeID
}

// CLI runs the program with the node's configuration.
func (n *Node) CLI(args ...string) Result {
	n.c.T.Helper()
	return n.cli("", append([]string{"--config", n.Config()}, args...)...)
}

// CLIWithInput is CLI with somebody at the keyboard.
func (n *Node) CLIWithInput(stdin string, args ...string) Result {
	n.c.T.Helper()
	return n.cli(stdin, append([]string{"--config", n.Config()}, args...)...)
}

// Start runs the agent. It does not wait.
func (n *Node) Start() {
	n.c.T.Helper()
	log, err := os.OpenFile(n.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.c.T.Fatal(err)
	}
	defer log.Close()
	line := slices.Concat(n.commandPrefix(), []string{"/bin/sh"}, restrictedShellArgs(true, n.bin, "run", "--config", n.Config()))
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Dir = log, log, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		n.c.T.Fatalf("start %s: %v", n.Name, err)
	}
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	n.cmd, n.exited = cmd, exited
}

// UseBinary has the next Start run another program.
func (n *Node) UseBinary(bin string) { n.bin = bin }

// Running reports whether the agent's process is there, frozen or not.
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

// Stop ends the agent as a supervisor would and leaves PostgreSQL running.
func (n *Node) Stop() {
	n.c.T.Helper()
	n.stopWith(syscall.SIGTERM)
}

// Interrupt ends the agent and PostgreSQL cleanly.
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

// The parts.
const (
	Agent      Component = "agent"
	Sentinel   Component = "sentinel"
	Postmaster Component = "postmaster"
)

// PID finds a part's process; 0 when it is not there.
func (n *Node) PID(p Component) int {
	switch p {
	case Agent:
		if n.Running() {
			return n.cmd.Process.Pid
		}
	case Postmaster:
		return harness.Postmaster(n.inDataDir())
	case Sentinel:
		for _, x := range n.processes() {
			if len(x.Args) > 2 && x.Args[1] == "sentinel" {
				return x.PID
			}
		}
	}
	return 0
}

// Signal sends a signal to a part, which must be there.
func (n *Node) Signal(p Component, sig syscall.Signal) {
	n.c.T.Helper()
	pid := n.PID(p)
	if pid == 0 {
		n.c.T.Fatalf("%s to the %s of %s: it does not run", sig, p, n.Name)
	}
	if err := process.Signal(pid, sig); err != nil {
		n.c.T.Fatal(err)
	}
}

// Kill9 kills one part and waits until it is gone. It returns when that was.
func (n *Node) Kill9(p Component) time.Time {
	n.c.T.Helper()
	pid, at := n.PID(p), time.Now()
	n.Signal(p, syscall.SIGKILL)
	n.c.Eventually(fmt.Sprintf("the %s of %s is gone", p, n.Name), func() error {
		left, err := process.List(func(x process.Process) bool { return x.PID == pid })
		if len(left) > 0 {
			err = fmt.Errorf("%s is there", left[0])
		}
		return err
	})
	if p == Agent {
		<-n.exited
	}
	return at
}

// PowerOff kills every process of the node at one moment. It returns when that was.
func (n *Node) PowerOff() time.Time {
	n.c.T.Helper()
	at := time.Now()
	PowerOff(n.c.T, n)
	return at
}

// PowerOff kills every process of several nodes at one moment.
func PowerOff(t interface {
	Helper()
	Errorf(string, ...any)
}, nodes ...*Node,
) {
	t.Helper()
	err := process.KillAll(func() (all []process.Process, err error) {
		for _, n := range nodes {
			all = append(all, n.processes()...)
		}
		return all, nil
	})
	if err != nil {
		t.Errorf("%v", err)
	}
	for _, n := range nodes {
		if n.cmd != nil {
			<-n.exited
		}
	}
}

// processes are all of the node's, PostgreSQL's included.
func (n *Node) processes() []process.Process { return processesBelow(n.Dir) }

func (n *Node) inDataDir() []process.Process {
	return slices.DeleteFunc(n.processes(), func(p process.Process) bool { return p.Cwd != n.DataDir() })
}

func processesBelow(dir string) []process.Process {
	all, _ := process.List(harness.Below(dir)) // /proc is always there
	return all
}

// Processes lists what is left of the node, for messages.
func (n *Node) Processes() []string {
	var out []string
	for _, p := range n.processes() {
		out = append(out, p.String())
	}
	return out
}

// PostgresProcesses counts those that work in the data directory.
func (n *Node) PostgresProcesses() int { return len(n.inDataDir()) }

// FreezeSenders stops the processes that stream WAL to standbys: from then on nothing leaves this server.
func (n *Node) FreezeSenders() { n.freeze("walsender") }

// FreezeReceiver stops the walreceiver: the standby still looks as if it streams.
func (n *Node) FreezeReceiver() { n.freeze("walreceiver") }

// FreezeLogger stops the process that writes PostgreSQL's log, as a disk that hangs does.
func (n *Node) FreezeLogger() { n.freeze("logger") }

func (n *Node) freeze(kind string) {
	n.c.T.Helper()
	found := 0
	for _, p := range n.inDataDir() {
		if strings.Contains(p.String(), kind) {
			found++
			if err := process.Signal(p.PID, syscall.SIGSTOP); err != nil {
				n.c.T.Fatal(err)
			}
		}
	}
	if found == 0 {
		n.c.T.Fatalf("%s has no %s", n.Name, kind)
	}
}

// Freeze stops a part in its tracks; Thaw lets it go on.
func (n *Node) Freeze(p Component) time.Time {
	n.c.T.Helper()
	at := time.Now()
	n.Signal(p, syscall.SIGSTOP)
	return at
}

// FreezeAll stops every process of the node at one moment: nothing of it speaks any more, and nothing says goodbye. Only PowerOff
// makes sense afterwards. It returns when that was.
func (n *Node) FreezeAll() time.Time {
	n.c.T.Helper()
	at := time.Now()
	for range 2 { // some may have been on their way
		for _, p := range n.processes() {
			_ = process.Signal(p.PID, syscall.SIGSTOP)
		}
	}
	return at
}

// Thaw ends a Freeze.
func (n *Node) Thaw(p Component) {
	n.c.T.Helper()
	n.Signal(p, syscall.SIGCONT)
}

// SentinelStatus asks the sentinel without becoming its agent.
func (n *Node) SentinelStatus() (fence.Status, error) {
	ctx, cancel := context.WithTimeout(n.c.T.Context(), time.Second)
	defer cancel()
	return fence.Peek(ctx, n.Socket())
}

// Status asks this node, and no other.
func (n *Node) Status() (st view.Status, err error) {
	n.clientMu.Lock()
	defer n.clientMu.Unlock()
	if n.client == nil {
		if n.client, err = n.newAdminClient(); err != nil {
			return st, err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	if st, err = n.client.Status(ctx); err != nil { // it may have another certificate by now
		n.client.Close()
		n.client = nil
	}
	return st, err
}

// newAdminClient makes a client with the node's own certificate.
func (n *Node) newAdminClient() (*admin.Client, error) {
	dir := identity.Dir(n.Dir)
	self, err := dir.Load()
	if err != nil {
		return nil, err
	}
	tls, err := dir.TLS()
	if err != nil {
		return nil, err
	}
	peer := identity.Peer{ID: self.NodeID, Name: self.Name, Addr: n.Peer()}
	return admin.NewClient(self, []identity.Peer{peer}, transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: tls})), nil
}

// Log is what the agent has logged so far.
func (n *Node) Log() string {
	b, err := os.ReadFile(n.LogFile())
	if err != nil {
		return ""
	}
	return string(b)
}
