package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// testbed is a network bridge with the container hosts that are attached to it.
type testbed struct {
	dir, out, cgroup string
	citus            bool
	hosts            []*host
	table            table
	playbookRuns     int // numbers the output files
}

func newTestbed(o options) (*testbed, error) {
	b := &testbed{dir: o.dir, out: o.out, cgroup: filepath.Join("/sys/fs/cgroup", filepath.Base(o.dir))}
	_, err := os.Stat(citusRoot + "/usr/share/postgresql/15/extension/citus.control")
	b.citus = err == nil
	return b, sh(`rm -rf %[1]s; mkdir -p %[1]s %[2]s/hosts; ssh-keygen -q -t ed25519 -N "" -f %[2]s/key
ip link add br0 type bridge; ip addr add 10.77.0.254/24 dev br0; ip link set br0 up`, o.out, o.dir)
}

func (b *testbed) addHost(name, suite string, group int) *host {
	h := &host{testbed: b, name: name, n: len(b.hosts) + 1, suite: suite, group: group}
	b.hosts = append(b.hosts, h)
	return h
}

func (b *testbed) hostNamed(name string) *host {
	return b.hosts[slices.IndexFunc(b.hosts, func(h *host) bool { return h.name == name })]
}

// inParallel calls do for all hosts concurrently, and returns the error of the first host in the list that failed.
func inParallel(hosts []*host, do func(*host) error) error {
	var wg sync.WaitGroup
	errs := make([]error, len(hosts))
	for i, h := range hosts {
		wg.Go(func() { errs[i] = do(h) })
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// waitFor calls check until it succeeds or the limit expires.
func (b *testbed) waitFor(ctx context.Context, limit time.Duration, what string, check func() error) error {
	end := time.Now().Add(limit)
	for {
		err := check()
		if err == nil {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("timed out after %s waiting until %s: %w", limit, what, err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// status holds the fields of `matriarch status` that this program uses.
type status struct {
	Healthy  bool     `json:"healthy"`
	Problems []string `json:"health_problems"`
	Members  []struct {
		Name    string `json:"member"`
		Version string `json:"version"`
		Role    string `json:"role"`
	} `json:"members"`
	Groups []group `json:"groups"`
}

type group struct {
	ID      int    `json:"group"`
	Primary string `json:"primary"`
	Epoch   string `json:"epoch"`
}

func (b *testbed) status(ctx context.Context, from *host) (f status, err error) {
	out, err := from.ssh(ctx, "matriarch --output json status")
	if err == nil {
		err = json.Unmarshal([]byte(out), &f)
	}
	return f, err
}

func (b *testbed) waitHealthy(ctx context.Context, from *host) error {
	return b.waitFor(ctx, 3*time.Minute, "the cluster is healthy", func() error {
		f, err := b.status(ctx, from)
		if err == nil && !f.Healthy {
			err = fmt.Errorf("problems: %q", f.Problems)
		}
		return err
	})
}

// primary returns the host that holds a group's lease.
func (b *testbed) primary(ctx context.Context, from *host, group int) (*host, error) {
	f, err := b.status(ctx, from)
	if err != nil {
		return nil, err
	}
	for _, g := range f.Groups {
		if g.ID == group && g.Primary != "" {
			return b.hostNamed(g.Primary), nil
		}
	}
	return nil, fmt.Errorf("group %d has no primary", group)
}

// saveLogs saves the logs of all hosts after a failed run.
func (b *testbed) saveLogs(ctx context.Context) {
	_ = inParallel(b.hosts, func(h *host) error {
		log, err := h.ssh(ctx, "journalctl --no-pager -o short-precise -n 2000; echo; "+
			"cat /var/lib/matriarch/sentinel.log /var/lib/matriarch/postgresql.log | tail -500; "+
			"matriarch list; matriarch explain")
		return os.WriteFile(filepath.Join(b.out, h.name+".log"), []byte(fmt.Sprintf("%s\n%v\n", log, err)), 0o644)
	})
}
