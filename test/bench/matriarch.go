package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"matriarch/internal/cli/demo"
	"matriarch/internal/cli/demo/process"
	"matriarch/internal/view"
	"matriarch/test/harness/driver"
)

// matriarch is a cluster that runs the matriarch binary.
type matriarch struct {
	exe, dir, pgBin string
	*demo.Demo
}

func newMatriarch(o options) *matriarch {
	dir := filepath.Join(o.dir, "matriarch")
	cfg := demo.Config{Dir: dir, Exe: o.exe, PGBin: o.pgBin, ExtraStandbys: o.members - 2, Out: io.Discard}
	cfg.IsPlain = o.load || o.proxy || o.oldPGBin != ""
	return &matriarch{exe: o.exe, dir: dir, pgBin: o.pgBin, Demo: demo.New(cfg)}
}

// command runs a matriarch command as an operator would, through a node that no Citus scenario affects.
func (m *matriarch) command(ctx context.Context, args ...string) ([]byte, error) {
	nodes := m.Nodes()
	return driver.Run(ctx, m.exe, filepath.Join(m.dir, nodes[len(nodes)-2].Name, "matriarch.yml"), args...)
}

func (m *matriarch) describe(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, m.exe, "version").Output()
	if err != nil {
		return "", fmt.Errorf("matriarch version: %w", err)
	}
	first, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	return first + ", default settings (a standby acknowledges every commit)", nil
}

func (m *matriarch) up(ctx context.Context) error {
	if _, err := m.Up(ctx, false); err != nil {
		return err
	}
	return m.waitHealthy(ctx)
}

func (m *matriarch) down(ctx context.Context) error {
	if !m.Exists() {
		return nil
	}
	return m.Down(ctx, false)
}

func (m *matriarch) owns(p process.Process) bool {
	return p.Args[0] == m.exe || strings.HasPrefix(p.Cwd, m.dir)
}

func (m *matriarch) hosts(group int) []string {
	var out []string
	for _, n := range m.Nodes() {
		if n.Group == group {
			out = append(out, n.IP+":6432")
		}
	}
	return out
}

func (m *matriarch) dsn(hosts []string) (string, error) {
	how, err := m.SuperuserParams()
	if err != nil {
		return "", err
	}
	return clientDSN(hosts, "", how), nil
}

// createProxyRoleSQL creates the role of buildProxyDSN.
const createProxyRoleSQL = "CREATE ROLE proxied LOGIN PASSWORD 'proxied' IN ROLE postgres"

// buildProxyDSN returns the connection string of a client that uses the proxies. They accept neither a certificate nor
// the superuser's password, so the client logs in as another role. It then acts as the superuser, like all others.
func buildProxyDSN(proxies []string) string {
	return clientDSN(proxies, "", url.Values{
		"user": {"proxied"}, "password": {"proxied"}, "role": {"postgres"}, "sslmode": {"require"},
	})
}

func (m *matriarch) list(ctx context.Context) (view.Cluster, error) {
	return driver.Parse[view.Cluster](m.command(ctx, "list", "--output", "json"))
}

func (m *matriarch) primary(ctx context.Context, group int) (string, error) {
	f, err := m.list(ctx)
	if err != nil {
		return "", err
	}
	for _, g := range f.Groups {
		if int(g.ID) == group && g.Primary != "" {
			return g.Primary, nil
		}
	}
	return "", fmt.Errorf("group %d has no primary", group)
}

func (m *matriarch) switchover(ctx context.Context, group int) (switchoverResult, error) {
	return driver.Parse[switchoverResult](m.command(ctx, "switchover", "--group", fmt.Sprint(group), "--yes",
		"--output", "json"))
}

func (m *matriarch) kill(_ context.Context, node, only string) error { return m.Kill(node, only) }
func (m *matriarch) start(_ context.Context, node string) error      { return m.Start(node) }

func (m *matriarch) freeze(ctx context.Context, node string, hold time.Duration) error {
	all, err := m.Status(ctx)
	if err != nil {
		return err
	}
	for _, n := range all {
		if n.Name == node && n.Pids.Agent != 0 {
			return freezeAll(ctx, hold, func(p process.Process) bool { return p.PID == n.Pids.Agent })
		}
	}
	return fmt.Errorf("node %s has no agent", node)
}

func (m *matriarch) suspend(ctx context.Context, node string) error {
	all, err := m.Status(ctx)
	if err != nil {
		return err
	}
	n := all[slices.IndexFunc(all, func(n demo.NodeStatus) bool { return n.Name == node })]
	return suspendAll(func(p process.Process) bool {
		return p.PID == n.Pids.Agent || p.PID == n.Pids.Sentinel || p.Cwd == n.DataDir
	})
}

func (m *matriarch) reload(ctx context.Context) error {
	_, err := m.command(ctx, "reload", "--yes")
	return err
}

func (m *matriarch) isVoter(ctx context.Context, node string) (bool, error) {
	f, err := m.list(ctx)
	return slices.Contains(f.Raft.Voters, node), err
}

func (m *matriarch) transferLeadership(ctx context.Context, node string) error {
	if _, err := m.command(ctx, "transfer-leader", node); err != nil {
		return err
	}
	return retryUntil(ctx, "wait for the leader", healthyTimeout, func(ctx context.Context) error {
		f, err := m.list(ctx)
		if err == nil && f.Raft.Leader != node {
			err = fmt.Errorf("the Raft leader is %s", f.Raft.Leader)
		}
		return err
	})
}

func (m *matriarch) waitHealthy(ctx context.Context) error {
	return retryUntil(ctx, "wait for the cluster", healthyTimeout, func(ctx context.Context) error {
		f, err := m.list(ctx)
		if err != nil {
			return err
		}
		return driver.CheckSettled(f, len(m.Nodes()))
	})
}

// pauseParts parses the log line that the Raft leader writes when it resumes paused queries.
func (m *matriarch) pauseParts(since time.Time) ([]step, error) {
	for _, file := range m.logs() {
		b, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("read the log: %w", err)
		}
		for line := range bytes.Lines(b) {
			if parts := parsePauseLine(line, since); parts != nil {
				return parts, nil
			}
		}
	}
	return nil, nil
}

func parsePauseLine(line []byte, since time.Time) []step {
	if !bytes.Contains(line, []byte(`"resumed the queries that were paused for a switchover or restart"`)) {
		return nil
	}
	var l struct {
		Time  time.Time `json:"time"`
		Lock  string    `json:"lock_time"`
		Rows  string    `json:"stage_time"`
		Write string    `json:"commit_time"`
		Held  string    `json:"paused_for"`
	}
	if err := json.Unmarshal(line, &l); err != nil || l.Time.Before(since) {
		return nil
	}
	var out []step
	for _, p := range []struct{ name, took string }{
		{"lock", l.Lock}, {"rows", l.Rows}, {"write", l.Write}, {"held", l.Held},
	} {
		d, err := time.ParseDuration(p.took)
		if err != nil {
			return nil
		}
		out = append(out, step{p.name, ms(d)})
	}
	return out
}

func (m *matriarch) logs() []string {
	var out []string
	for _, n := range m.Nodes() {
		if file := filepath.Join(m.dir, n.Name, "matriarch.log"); exists(file) {
			out = append(out, file)
		}
	}
	return out
}

func exists(file string) bool { _, err := os.Stat(file); return err == nil }

// listProxies returns the addresses of the nodes' proxies for the primary.
func (m *matriarch) listProxies() (addresses []string) {
	for _, n := range m.Nodes() {
		addresses = append(addresses, n.IP+":6433")
	}
	return addresses
}

// applyParameters sets parameters of PostgreSQL, and restarts all servers.
func (m *matriarch) applyParameters(ctx context.Context, parameters map[string]string) error {
	var args []string
	for name, value := range parameters {
		args = append(args, "-p", name+"="+value)
	}
	return m.setAndRestart(ctx, args...)
}

// setAndRestart passes its arguments to `matriarch config set`, and restarts all servers.
func (m *matriarch) setAndRestart(ctx context.Context, args ...string) error {
	for _, command := range [][]string{append([]string{"config", "set", "--yes"},
		args...), {"restart", "--all", "--yes"}} {
		if _, err := m.command(ctx, command...); err != nil {
			return err
		}
	}
	return m.waitHealthy(ctx)
}
