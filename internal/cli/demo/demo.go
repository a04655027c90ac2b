package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"matriarch/internal/config"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
)

// All nodes use the same ports, each node on its own loopback address.
const (
	peerPort                                    = 7400
	pgPort                                      = 6432
	proxyCoordinator, proxyWorker, proxyStandby = 6433, 6434, 6435
	apiPort                                     = 8008
	database                                    = "app"
	markerFile                                  = ".matriarch-demo"
)

// Config configures a Demo.
type Config struct {
	Dir           string // contains all files of the demo; created by Up
	Exe           string // path of the matriarch executable
	PGBin         string // directory of PostgreSQL's programs; empty means the distribution's
	Out           io.Writer
	ExtraStandbys int                           // additional standbys in worker group 1, which has one by default
	IsPlain       bool                          // The cluster has only the three nodes of group 0, and no Citus.
	PrintCluster  func(io.Writer, view.Cluster) // prints the cluster's nodes as a table
}

// Demo controls a demonstration cluster whose nodes all run on this machine.
type Demo struct{ cfg Config }

// New returns a Demo without starting it.
func New(cfg Config) *Demo { return &Demo{cfg} }

// Node is one node of the demo cluster, with its own loopback address and directory.
type Node struct {
	Name  string
	Group int
	IP    string
	dir   string
}

// Nodes lists the nodes, ordered by group.
func (d *Demo) Nodes() []Node {
	var out []Node
	for group, g := range []struct {
		name  string
		count int
	}{{"coord", 3}, {"work1", 2 + d.cfg.ExtraStandbys}, {"work2", 2}} {
		for i := 1; i <= g.count; i++ {
			name := fmt.Sprintf("%s-%d", g.name, i)
			ip := fmt.Sprintf("127.0.77.%d", (group+1)*10+i)
			out = append(out, Node{name, group, ip, filepath.Join(d.cfg.Dir, name)})
		}
		if d.cfg.IsPlain {
			break
		}
	}
	return out
}

// Node returns the node with the given name.
func (d *Demo) Node(name string) (Node, error) {
	var names []string
	for _, n := range d.Nodes() {
		if n.Name == name {
			return n, nil
		}
		names = append(names, n.Name)
	}
	return Node{}, fmt.Errorf("there is no node %q in the demo: nodes are %s", name, strings.Join(names, ", "))
}

func (n Node) addr(port int) string   { return fmt.Sprintf("%s:%d", n.IP, port) }
func (n Node) peerAddr() string       { return n.addr(peerPort) }
func (n Node) postgresAddr() string   { return n.addr(pgPort) }
func (n Node) apiAddr() string        { return n.addr(apiPort) }
func (n Node) configFile() string     { return filepath.Join(n.dir, "matriarch.yml") }
func (n Node) logFile() string        { return filepath.Join(n.dir, "matriarch.log") }
func (n Node) stateDir() string       { return filepath.Join(n.dir, "state") }
func (n Node) dataDir() string        { return filepath.Join(n.dir, "pgdata") }
func (n Node) sentinelSocket() string { return filepath.Join(n.stateDir(), "sentinel.sock") }
func (n Node) isConfigured() bool     { _, err := os.Stat(n.configFile()); return err == nil }

// setupFlags returns the command-line flags of `matriarch bootstrap` or `matriarch join` for the node n.
func (d *Demo) setupFlags(n Node) []string {
	f := []string{
		"--config", n.configFile(), "--output", "json", "--name", n.Name, "--group", fmt.Sprint(n.Group),
		"--listen", n.peerAddr(), "--api", n.apiAddr(), "--pg-listen", n.postgresAddr(),
		"--proxy-primary", n.addr(proxyCoordinator), "--proxy-standby", n.addr(proxyStandby),
		"--proxy-mode", "move",
		"--state-dir", n.stateDir(), "--data-dir", n.dataDir(), "--zone", "zone" + n.Name[len(n.Name)-1:],
	}
	if d.cfg.IsPlain {
		f = append(f, "--no-citus")
	} else {
		f = append(f, "--proxy-worker", n.addr(proxyWorker))
	}
	if d.cfg.PGBin != "" {
		f = append(f, "--pg-bin", d.cfg.PGBin)
	}
	return f
}

// runCommand runs the matriarch executable with the given arguments, and returns its standard output.
func (d *Demo) runCommand(ctx context.Context, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, d.cfg.Exe, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("matriarch %s: %w: %s", args[0], err, strings.TrimSpace(stderr.String()))
	}
	return out, nil
}

// Exists reports whether the configured directory contains a demo's marker file.
func (d *Demo) Exists() bool {
	_, err := os.Stat(filepath.Join(d.cfg.Dir, markerFile))
	return err == nil
}

// createDirs creates the directories of the demo and its nodes, and the marker file. It refuses a non-empty directory
// without the marker file, because Down would later delete the directory. It creates nothing if a program is missing.
func (d *Demo) createDirs() error {
	entries, err := os.ReadDir(d.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not prepare the demo directory: %w", err)
	}
	if len(entries) > 0 && !d.Exists() {
		return message.Errorf("directory %s is not empty and does not contain a demo:\nHINT: choose another with --dir",
			d.cfg.Dir)
	}
	if err := d.checkPrograms(); err != nil {
		return err
	}
	for _, n := range d.Nodes() {
		if err := os.MkdirAll(n.dir, 0o755); err != nil { //nolint:gosec // PostgreSQL's user must traverse it
			return fmt.Errorf("could not prepare the demo directory: %w", err)
		}
	}
	if err := os.WriteFile(filepath.Join(d.cfg.Dir, markerFile), nil, 0o600); err != nil {
		return fmt.Errorf("could not prepare the demo directory: %w", err)
	}
	return nil
}

// startAgent starts a node's agent, which outlives this process.
func (d *Demo) startAgent(n Node) error {
	log, err := os.OpenFile(n.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644) //nolint:gosec // a log of a demo
	if err != nil {
		return fmt.Errorf("could not start node %s: %w", n.Name, err)
	}
	defer log.Close()
	cmd := exec.Command(d.cfg.Exe, "run", "--config", n.configFile()) //nolint:noctx // it outlives the caller
	cmd.Dir = "/"
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("could not start node %s: %w", n.Name, err)
	}
	go func() { _ = cmd.Wait() }() // Reap the process. Its log says why it ended.
	return nil
}

// bootstrap runs `matriarch bootstrap` for the first node, and returns the join token for the other nodes.
func (d *Demo) bootstrap(ctx context.Context, n Node) (string, error) {
	out, err := d.runCommand(ctx, append([]string{"bootstrap", "--database", database}, d.setupFlags(n)...)...)
	if err != nil {
		return "", err
	}
	var made struct {
		Token string `json:"token"`
	}
	if err := json.Unmarshal(out, &made); err != nil || made.Token == "" {
		return "", fmt.Errorf("bootstrap of node %s printed no join token: %q", n.Name, out)
	}
	return made.Token, nil
}

func (d *Demo) join(ctx context.Context, n Node, peerAddr, token string) error {
	return retry(ctx, func(ctx context.Context) error {
		_, err := d.runCommand(ctx, append([]string{"join", peerAddr, "--token", token}, d.setupFlags(n)...)...)
		return err
	})
}

// openClient connects to the cluster with the certificate of the first configured node.
func (d *Demo) openClient() (*admin.Client, error) {
	for _, n := range d.Nodes() {
		if !n.isConfigured() {
			continue
		}
		cfg, err := config.Load(n.configFile())
		if err != nil {
			return nil, err
		}
		for _, other := range d.Nodes() {
			cfg.Peers = append(cfg.Peers, other.peerAddr())
		}
		return admin.Open(cfg)
	}
	return nil, message.Errorf("the demo has no nodes:\nHINT: create them with 'matriarch demo up'")
}

// fetchCluster returns the cluster's current status.
func (d *Demo) fetchCluster(ctx context.Context) (view.Status, view.Cluster, error) {
	c, err := d.openClient()
	if err != nil {
		return view.Status{}, view.Cluster{}, err
	}
	defer c.Close()
	st, err := c.Cluster(ctx)
	if err != nil {
		return st, view.Cluster{}, err
	}
	return st, view.NewCluster(st), nil
}

// findPrimary returns the node that is the primary of a group. It retries for up to 30 seconds while the group has no
// primary.
func (d *Demo) findPrimary(ctx context.Context, group int) (n Node, err error) {
	err = retry(ctx, func(ctx context.Context) error {
		_, f, err := d.fetchCluster(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(f.Groups, func(g view.Group) bool { return int(g.ID) == group })
		if i < 0 || f.Groups[i].Primary == "" {
			return fmt.Errorf("group %d has no primary", group)
		}
		n, err = d.Node(f.Groups[i].Primary)
		return err
	})
	return n, err
}
