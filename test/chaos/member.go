package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/test/harness/driver"
)

const (
	leaveLimit  = 10 * time.Second
	rejoinLimit = 90 * time.Second
)

// removeAndAdd removes a standby from the cluster. The repair function joins its host again with empty directories. The
// old directories are renamed.
func (n *nemesis) removeAndAdd(ctx context.Context, f fault, t int) (func() error, error) {
	node := n.f.nodes[t]
	if !node.claim() {
		return nil, errBusy
	}
	if _, err := n.f.runCommand(ctx, 45*time.Second, "remove", node.name(), "--yes"); err != nil {
		node.release()
		n.trace.logf("remove #%d: %s", f.id, outcome(err))
		return nil, nil
	}
	n.disableRestart(t)
	alone := retryUntil(ctx, leaveLimit, func() error {
		all, err := processes(t)
		if err == nil && len(all) > 0 {
			err = fmt.Errorf("%d processes", len(all))
		}
		return err
	})
	n.trace.logf("remove #%d: done; wait for its processes to exit: %s", f.id, outcome(alone))
	if err := errors.Join(killHost(node), node.clearDirectories()); err != nil {
		return nil, err
	}
	return func() error {
		defer node.release()
		defer n.enableRestart(t)
		return n.f.rejoin(context.WithoutCancel(ctx), node)
	}, nil
}

// clearDirectories renames the node's state and data directories and deletes its configuration file. Directories from
// earlier removals are deleted.
func (n *node) clearDirectories() error {
	var errs []error
	for _, dir := range []string{n.state(), n.pgdata()} {
		old, _ := filepath.Glob(dir + ".*")
		for _, o := range old {
			errs = append(errs, os.RemoveAll(o))
		}
		// A standby that has not been cloned yet has no data directory.
		if err := os.Rename(dir, dir+".removed"); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, os.Remove(n.config()))...)
}

// join joins a host to the cluster through any other powered-on node.
func (f *lab) join(ctx context.Context, n *node, token string) error {
	var errs []error
	for _, via := range f.nodes {
		if via == n || via.isOff() {
			continue
		}
		jctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		args := []string{f.exe, "join", fmt.Sprintf("%s:%d", ip(via.i), peerPort), "--token", token}
		_, err := driver.Output(commandOnHost(jctx, n, append(args, f.flags(n)...)...))
		cancel()
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (f *lab) rejoin(ctx context.Context, n *node) error {
	var made struct{ Token string }
	err := retryUntil(ctx, rejoinLimit, func() error {
		if made.Token == "" {
			out, err := f.runCommand(ctx, 10*time.Second,
				"token", "create", "--ttl", "10m", "--uses", "20", "--output", "json")
			if err != nil {
				return err
			}
			if err := json.Unmarshal(out, &made); err != nil {
				return err
			}
		}
		return f.join(ctx, n, made.Token)
	})
	if err != nil {
		return fmt.Errorf("join %s again: %w", n.name(), err)
	}
	return nil
}

const (
	cleanupInterval = time.Second
	cleanupMinAge   = 30 * time.Second // newer files may still be in use
)

// cleanSetAside periodically deletes the data that nodes have set aside (renamed), as an operator would. A node refuses
// to set aside more data than fits on its disk or than its limit allows.
func (n *nemesis) cleanSetAside(ctx context.Context) {
	for poll.Sleep(ctx, cleanupInterval) {
		for _, node := range n.f.nodes {
			if err := node.cleanSetAside(); err != nil {
				n.trace.logf("could not delete the data that %s has set aside: %v", node.name(), err)
			}
		}
	}
}

// cleanSetAside deletes the node's set-aside data. It holds the node's lock, so that no fault can claim the disks in
// the meantime.
func (n *node) cleanSetAside() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.claimed {
		return nil
	}
	dirs, _ := filepath.Glob(n.pgdata() + ".set-aside-*")
	logs, _ := filepath.Glob(filepath.Join(n.state(), "pg", "set-aside", "*"))
	for _, l := range logs {
		if info, err := os.Stat(l); err == nil && time.Since(info.ModTime()) > cleanupMinAge {
			dirs = append(dirs, l)
		}
	}
	var errs []error
	for _, d := range dirs {
		errs = append(errs, os.RemoveAll(d))
	}
	return errors.Join(errs...)
}
