package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/cli/demo/process"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
)

// NodeStatus describes a node's addresses, files and processes, for scripts.
type NodeStatus struct {
	Name     string     `json:"name"`
	Group    int        `json:"group"`
	Address  string     `json:"address"`
	Port     int        `json:"port"` // PostgreSQL's port
	Postgres string     `json:"postgres"`
	Peer     string     `json:"peer"`
	API      string     `json:"api"`
	Proxy    ProxyAddrs `json:"proxy"` // the addresses of this node's proxy
	Dir      string     `json:"dir"`
	StateDir string     `json:"state_dir"`
	DataDir  string     `json:"data_dir"`
	Config   string     `json:"config"`
	Log      string     `json:"log"`
	Pids     Pids       `json:"pids"`
	Role     string     `json:"role,omitempty"`
	State    string     `json:"state,omitempty"`
}

// ProxyAddrs contains the addresses on which a node's proxy forwards clients to each kind of server.
type ProxyAddrs struct {
	Coordinator string `json:"coordinator"`
	Worker      string `json:"worker"`
	Standby     string `json:"standby"`
}

// Status returns the addresses, files and processes of all nodes. The fields Role and State are empty if no node
// responds.
func (d *Demo) Status(ctx context.Context) ([]NodeStatus, error) {
	if !d.Exists() {
		return nil, message.Errorf("there is no demo in %s:\nHINT: start one with 'matriarch demo up'", d.cfg.Dir)
	}
	all, err := listProcesses()
	if err != nil {
		return nil, err
	}
	members := map[string]view.Member{}
	_, cluster, _ := d.fetchCluster(ctx) // After an error, the cluster has no members.
	for _, m := range cluster.Members {
		members[m.Name] = m
	}
	var out []NodeStatus
	for _, n := range d.Nodes() {
		out = append(out, NodeStatus{
			Name: n.Name, Group: n.Group, Address: n.IP, Port: pgPort, Postgres: n.postgresAddr(), Peer: n.peerAddr(),
			API: n.apiAddr(), Proxy: ProxyAddrs{n.addr(proxyCoordinator), n.addr(proxyWorker), n.addr(proxyStandby)},
			Dir: n.dir, StateDir: n.stateDir(), DataDir: n.dataDir(), Config: n.configFile(), Log: n.logFile(),
			Pids: n.findPids(all), Role: members[n.Name].Role, State: string(members[n.Name].State),
		})
	}
	return out, nil
}

// checkPrograms returns an error if PostgreSQL or Citus is missing.
func (d *Demo) checkPrograms() error {
	tools, err := host.FindTools(d.cfg.PGBin)
	if err == nil && !d.cfg.IsPlain && tools.IsCitusMissing() {
		return message.Errorf("the demo needs Citus, and the PostgreSQL in %s has none:"+
			"\nHINT: install Citus as in docs/guide/install.md#citus, or run 'make demo' in Matriarch's source tree",
			tools.Dir)
	}
	return err
}

// ErrExists means that the directory already contains a demo.
var ErrExists = errors.New("a demo already exists")

// Up creates and starts all nodes, waits until the cluster is healthy, and returns the elapsed time. If the directory
// already contains a demo, Up restarts its nodes if keep is true, and otherwise returns ErrExists.
func (d *Demo) Up(ctx context.Context, keep bool) (time.Duration, error) {
	began := time.Now()
	nodes := d.Nodes()
	if d.Exists() && nodes[0].isConfigured() && !keep {
		return 0, message.Errorf("%w in %s:\nHINT: remove it with 'matriarch demo down', or start it again with --keep",
			ErrExists, d.cfg.Dir)
	}
	if err := d.createDirs(); err != nil {
		return 0, err
	}
	if nodes[0].isConfigured() {
		for _, n := range nodes {
			if err := d.Start(n.Name); err != nil {
				return 0, err
			}
		}
		return d.waitHealthy(ctx, began)
	}
	token, err := d.bootstrap(ctx, nodes[0])
	if err != nil {
		return 0, err
	}
	if err := d.startAgent(nodes[0]); err != nil {
		return 0, err
	}
	if err := d.waitFirstLeader(ctx, began); err != nil {
		return 0, err
	}
	joins, jctx := errgroup.WithContext(ctx)
	for _, n := range nodes[1:] {
		joins.Go(func() error {
			if err := d.join(jctx, n, nodes[0].peerAddr(), token); err != nil {
				return err
			}
			return d.startAgent(n)
		})
	}
	if err := joins.Wait(); err != nil {
		return 0, err
	}
	return d.waitHealthy(ctx, began)
}

// Start starts the agent of the named node, unless the agent is already running.
func (d *Demo) Start(name string) error {
	n, err := d.Node(name)
	if err != nil {
		return err
	}
	if !n.isConfigured() {
		return message.Errorf("cannot start %s: there is no demo in %s:\nHINT: create one with 'matriarch demo up'",
			name, d.cfg.Dir)
	}
	if ids, err := n.currentPids(); err != nil || ids.Agent != 0 {
		return err
	}
	return d.startAgent(n)
}

// stopTimeout is how long one node may take to stop cleanly. The shorter downTimeout applies when all nodes stop
// together. The last nodes then wait in vain for a Raft leader to record the release of their leases.
const (
	stopTimeout = 60 * time.Second
	downTimeout = 15 * time.Second
)

// Stop shuts down the named node cleanly, and waits until PostgreSQL and all its other processes have exited.
func (d *Demo) Stop(ctx context.Context, name string) error {
	n, err := d.Node(name)
	if err != nil {
		return err
	}
	return d.stop(ctx, n, stopTimeout)
}

func (d *Demo) stop(ctx context.Context, n Node, wait time.Duration) error {
	all, err := listProcesses()
	if err != nil {
		return err
	}
	ids := n.findPids(all)
	if ids.Agent == 0 {
		if len(n.filterProcesses(all)) == 0 {
			return nil
		}
		return message.Errorf("cannot stop %s cleanly, because its agent is not running:"+
			"\nHINT: start the node first, or kill it", n.Name)
	}
	if err := process.Signal(ids.Agent, syscall.SIGINT); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err = poll.Until(ctx, 50*time.Millisecond, func() (bool, error) {
		left, err := n.currentProcesses()
		return len(left) == 0, err
	})
	if err != nil {
		return message.Errorf("node %s has not stopped after %s:\nHINT: see %s",
			n.Name, fsm.FormatDuration(wait), n.logFile())
	}
	return nil
}

// Kill sends SIGKILL to processes of the named node. The argument processName selects "agent", "sentinel" or
// "postmaster". If it is empty, Kill kills all of the node's processes.
func (d *Demo) Kill(name, processName string) error {
	n, err := d.Node(name)
	if err != nil {
		return err
	}
	if processName == "" {
		return n.killAll()
	}
	ids, err := n.currentPids()
	if err != nil {
		return err
	}
	pid, known := map[string]int{
		"agent": ids.Agent, "sentinel": ids.Sentinel, "postmaster": ids.Postmaster,
	}[processName]
	if !known {
		return fmt.Errorf("cannot kill %s: --only %q must be agent, sentinel or postmaster", name, processName)
	}
	if pid == 0 {
		return fmt.Errorf("cannot kill %s: its %s is not running", name, processName)
	}
	return process.Signal(pid, syscall.SIGKILL)
}

// Down ends all nodes. If keep is true, it stops them cleanly and keeps their files. Otherwise it kills them and
// removes the demo's directory.
func (d *Demo) Down(ctx context.Context, keep bool) error {
	if !d.Exists() {
		return fmt.Errorf("there is no demo in %s", d.cfg.Dir)
	}
	if keep {
		stops, sctx := errgroup.WithContext(ctx)
		for _, n := range d.Nodes() {
			stops.Go(func() error { return d.stopOrKill(sctx, n) })
		}
		return stops.Wait()
	}
	var errs []error
	for _, n := range d.Nodes() {
		errs = append(errs, n.killAll())
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if err := os.RemoveAll(d.cfg.Dir); err != nil {
		return fmt.Errorf("could not remove the demo: %w", err)
	}
	return nil
}

// stopOrKill tries to stop a node cleanly. If that times out although PostgreSQL has stopped, it kills the node's
// remaining processes. This happens when all nodes stop together, and the last agents wait for a Raft leader that no
// longer exists.
func (d *Demo) stopOrKill(ctx context.Context, n Node) error {
	err := d.stop(ctx, n, downTimeout)
	if err == nil {
		return nil
	}
	if ids, listErr := n.currentPids(); listErr != nil || ids.Postmaster != 0 {
		return cmp.Or(listErr, err)
	}
	return n.killAll()
}
