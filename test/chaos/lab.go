package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"uuid"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/test/harness/driver"
)

const (
	peerPort, pgPort, apiPort = 7400, 5432, 8008
	restartAfter              = 200 * time.Millisecond // as in deploy/systemd
)

// node is one host.
type node struct {
	i, group   int
	dir        string
	raft, data *disk
	wal        *disk // nil unless the WAL has a disk of its own
	tablespace *disk // nil unless the host has a disk for a tablespace
	cgroup     cgroup
	mu         sync.Mutex
	off        bool // powered off, so the agent is not restarted
	claimed    bool // a fault has exclusive use of the disks
}

func (n *node) name() string   { return host(n.i) }
func (n *node) config() string { return filepath.Join(n.dir, "matriarch.yml") }
func (n *node) state() string  { return filepath.Join(n.raft.dir, "state") }
func (n *node) pgdata() string { return filepath.Join(n.data.dir, "pgdata") }
func (n *node) log() string    { return filepath.Join(n.dir, "matriarch.log") }

func (n *node) bootIDFile() string { return filepath.Join(n.dir, "boot_id") }

// changeBootID gives the host a new boot ID, which its services see from their next start on.
func (n *node) changeBootID() error {
	return os.WriteFile(n.bootIDFile(), []byte(uuid.New().String()+"\n"), 0o644) //nolint:gosec // as the kernel's file
}

// withBootID returns a command line that runs args with the host's own boot ID, if it has one.
func (n *node) withBootID(args ...string) []string {
	if _, err := os.Stat(n.bootIDFile()); err != nil {
		return args
	}
	const script = `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`
	return append([]string{"unshare", "--mount", "--propagation", "slave", "sh", "-c", script, n.bootIDFile()}, args...)
}

// tablespacePath is the tablespace's location, which is the same on all hosts.
func (n *node) tablespacePath() string { return filepath.Join(filepath.Dir(n.dir), "tablespace") }

// withTablespace returns a command line that runs args with the host's own disk at tablespacePath, if it has one.
func (n *node) withTablespace(args ...string) []string {
	if n.tablespace == nil {
		return args
	}
	const script = `mkdir -p "$1" && install -d -o postgres -m 700 "$0" && mount --bind "$0" "$1" && shift && exec "$@"`
	own := filepath.Join(n.tablespace.dir, "space")
	return append([]string{"unshare", "--mount", "--propagation", "slave", "sh", "-c", script, own, n.tablespacePath()},
		args...)
}

func (n *node) setOff(off bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.off = off
}

func (n *node) isOff() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.off
}

func (n *node) isClaimed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.claimed
}

func (n *node) claim() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	was := n.claimed
	n.claimed = true
	return !was
}

func (n *node) release() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.claimed = false
}

// lab is a cluster of simulated hosts.
type lab struct {
	exe, pgBin, password string
	citus                bool
	shape                shape
	parameters           map[string]string // parameters are PostgreSQL parameters for all servers.
	nodes                []*node
	trace                *trace
}

// shape describes the hosts of a lab.
type shape struct {
	groupOf []int // groupOf maps each node to its group, or to arbiterGroup.
	// usesDefaults selects one disk for each host, and the default settings. Otherwise the Raft log has its own disk,
	// the lease is short, and the superuser may connect from the controller.
	usesDefaults bool
	hasWALDisk   bool // The data, the WAL and the Raft log have one disk each.
	// hasTablespace puts the clients' tables into a tablespace on another disk.
	hasTablespace bool
}

const arbiterGroup = -1

func (s shape) countGroups() int { return slices.Max(s.groupOf) + 1 }

// groupOf maps each node to its group, in the cluster of the random faults and the scenarios.
var groupOf = []int{0, 0, 0, 1, 1}

func groups() []int { return []int{0, 1} }

func newLab(o options, s shape, m machine, tr *trace) (*lab, error) {
	f := &lab{exe: o.exe, pgBin: o.pgBin, citus: o.citus, shape: s, trace: tr}
	for i, g := range s.groupOf {
		n := &node{i: i, group: g, dir: filepath.Join(o.dir, host(i))}
		var err error
		n.data, err = m.disk(filepath.Join(n.dir, "data"), dataMB)
		n.raft = n.data
		if err == nil && (!s.usesDefaults || s.hasWALDisk) {
			n.raft, err = m.disk(filepath.Join(n.dir, "raft"), stateMB)
		}
		if err == nil && s.hasWALDisk {
			n.wal, err = m.disk(filepath.Join(n.dir, "wal"), stateMB)
			err = errors.Join(err, sh("chown postgres "+filepath.Join(n.dir, "wal")))
		}
		if err == nil && s.hasTablespace {
			n.tablespace, err = m.disk(filepath.Join(n.dir, "tablespace"), stateMB)
		}
		if err == nil && m.cgroups != "" {
			n.cgroup, err = newCgroup(m.cgroups, cgroupPrefix+m.run+"-"+n.name())
		}
		if err != nil {
			return nil, fmt.Errorf("host %s: %w", n.name(), err)
		}
		f.nodes = append(f.nodes, n)
	}
	return f, nil
}

func (f *lab) flags(n *node) []string {
	at := func(port int) string { return fmt.Sprintf("%s:%d", ip(n.i), port) }
	out := []string{
		"--config", n.config(), "--output", "json", "--name", n.name(),
		"--listen", at(peerPort), "--api", at(apiPort), "--state-dir", n.state(),
	}
	if n.group == arbiterGroup {
		return append(out, "--arbiter")
	}
	out = append(out, "--group", fmt.Sprint(n.group), "--pg-listen", at(pgPort), "--data-dir", n.pgdata())
	if n.wal != nil {
		out = append(out, "--wal-dir", filepath.Join(n.wal.dir, "wal"))
	}
	if !f.citus {
		out = append(out, "--no-citus")
	}
	if f.pgBin != "" {
		out = append(out, "--pg-bin", f.pgBin)
	}
	return out
}

func commandOnHost(ctx context.Context, n *node, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "nsenter", append([]string{"--net=" + nsFile(n.i)}, args...)...)
}

// up creates the cluster and waits until it is healthy.
func (f *lab) up(ctx context.Context) error {
	first := f.nodes[0]
	args := append([]string{f.exe, "bootstrap", "--database", "app"}, f.flags(first)...)
	if !f.shape.usesDefaults {
		args = append(args, "--ttl", "5s")
	}
	token, err := driver.ParseToken(driver.Output(commandOnHost(ctx, first, args...)))
	if err != nil {
		return err
	}
	go f.supervise(ctx, first)
	for _, n := range f.nodes[1:] {
		n.setOff(true) // it has not joined yet, so no command may be sent through it
	}
	for _, n := range f.nodes[1:] {
		if err := retryUntil(ctx, time.Minute, func() error { return f.join(ctx, n, token) }); err != nil {
			return err
		}
		n.setOff(false)
		go f.supervise(ctx, n)
		if slices.Contains(f.listFirstPrimaries(), n) {
			if err := n.awaitServer(ctx); err != nil {
				return err
			}
		}
	}
	f.password, err = statedir.Dir(first.state()).Secret(statedir.Superuser)
	if err != nil {
		return err
	}
	_, err = f.converge(ctx, 2*time.Minute)
	return err
}

// supervise keeps the node's agent running.
func (f *lab) supervise(ctx context.Context, n *node) {
	f.keepRunning(ctx, n, "agent", func() error { return f.runAgent(n) })
}

// keepRunning restarts a service whenever it exits, as systemd would.
func (f *lab) keepRunning(ctx context.Context, n *node, service string, run func() error) {
	for ctx.Err() == nil {
		if !n.isOff() {
			err := run()
			f.trace.logf("%s of %s exited: %v", service, n.name(), err)
		}
		poll.Sleep(ctx, restartAfter)
	}
}

// allowController lets the superuser and the ordinary role connect from the controller, where all clients run. The
// first line must name the superuser, because a line for all users is placed after the rule that requires a
// certificate.
func (n *node) allowController() error {
	cfg, err := config.Load(n.config())
	if err != nil {
		return err
	}
	cfg.PostgreSQL.HBA = []string{
		"host all postgres " + controller + "/32 scram-sha-256", "host all all " + controller + "/32 scram-sha-256",
		"default", // The clients of a proxy have the address of its node.
	}
	return cfg.Save(n.config())
}

// setParameters writes PostgreSQL parameters into the node's configuration file.
func (n *node) setParameters(parameters map[string]string) error {
	cfg, err := config.Load(n.config())
	if err != nil {
		return err
	}
	cfg.PostgreSQL.Parameters = parameters
	return cfg.Save(n.config())
}

func (f *lab) runAgent(n *node) error {
	if f.parameters != nil {
		if err := n.setParameters(f.parameters); err != nil {
			return err
		}
	}
	if !f.shape.usesDefaults {
		if err := n.allowController(); err != nil {
			return err
		}
	}
	return n.runService(n.log(), f.exe, "run", "--config", n.config())
}

// runService runs a program on the host until it exits, and appends its output to a file.
func (n *node) runService(logFile string, args ...string) error {
	args = n.withBootID(n.withTablespace(args...)...)
	cmd := commandOnHost(context.Background(), n, n.cgroup.wrapCommand(args...)...)
	return runLogged(cmd, logFile)
}

// runLogged runs a command until it exits, and appends its output to a file.
func runLogged(cmd *exec.Cmd, logFile string) error {
	if err := driver.StartService(cmd, logFile); err != nil {
		return err
	}
	return cmd.Wait()
}

// runCommand runs a matriarch command on each powered-on node in turn, until it succeeds on one.
func (f *lab) runCommand(ctx context.Context, limit time.Duration, args ...string) ([]byte, error) {
	var errs []error
	for _, n := range f.nodes {
		if n.isOff() {
			continue
		}
		out, err := f.runCommandOn(ctx, n, limit, args...)
		if err == nil {
			return out, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

func (f *lab) runCommandOn(ctx context.Context, n *node, limit time.Duration, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return driver.Run(ctx, f.exe, n.config(), args...)
}

func (f *lab) list(ctx context.Context) (view.Cluster, error) {
	return driver.Parse[view.Cluster](f.runCommand(ctx, 5*time.Second, "list", "--output", "json"))
}

// converge waits until the cluster is healthy and no change is in progress, and returns how long that took.
func (f *lab) converge(ctx context.Context, limit time.Duration) (time.Duration, error) {
	began := time.Now()
	err := retryUntil(ctx, limit, func() error {
		l, err := f.list(ctx)
		if err != nil {
			return err
		}
		return driver.CheckSettled(l, len(f.shape.groupOf))
	})
	return time.Since(began), err
}

// dsn returns the superuser's connection string for the managed database on the hosts, with attrs as
// target_session_attrs.
func (f *lab) dsn(attrs string, hosts ...int) string {
	return f.dsnFor(url.UserPassword("postgres", f.password), "app", attrs, hosts...)
}

func (f *lab) dsnFor(user *url.Userinfo, database, attrs string, hosts ...int) string {
	var at []string
	for _, i := range hosts {
		at = append(at, fmt.Sprintf("%s:%d", ip(i), pgPort))
	}
	u := url.URL{Scheme: "postgres", User: user, Host: strings.Join(at, ","), Path: "/" + database}
	u.RawQuery = url.Values{
		"target_session_attrs":    {attrs},
		"connect_timeout":         {"1"},
		"sslmode":                 {"prefer"},
		"default_query_exec_mode": {"exec"},
		"application_name":        {"chaos"},
	}.Encode()
	return u.String()
}

func members(group int) []int { return shape{groupOf: groupOf}.listMembers(group) }

func (s shape) listMembers(group int) (out []int) {
	for i, g := range s.groupOf {
		if g == group {
			out = append(out, i)
		}
	}
	return out
}

// saveLogs copies the logs and state files of all nodes to a directory.
func (f *lab) saveLogs(to string) error {
	var errs []error
	for _, n := range f.nodes {
		for _, pattern := range []string{
			filepath.Join(n.dir, "*.log"),
			filepath.Join(n.state(), "*.log"),
			filepath.Join(n.state(), "*", "*.log"),
			filepath.Join(n.state(), "pg", "*.json"),
		} {
			files, _ := filepath.Glob(pattern)
			for _, file := range files {
				errs = append(errs, copyFile(file, filepath.Join(to, n.name()+"-"+filepath.Base(file))))
			}
		}
	}
	return errors.Join(errs...)
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// retryUntil calls ok every half second until it succeeds. After the limit, it returns the last error.
func retryUntil(ctx context.Context, limit time.Duration, ok func() error) error {
	return driver.Retry(ctx, limit, 500*time.Millisecond, ok)
}
