package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// cleanStopScript stops a node and verifies that it shut down cleanly.
const cleanStopScript = `systemctl stop matriarch && ` + noProcessesScript +
	` && test "$(systemctl show -p Result --value matriarch)" = success` +
	` && tail -n 1 /var/lib/matriarch/postgresql.log | grep -q 'database system is shut down'` +
	` && ! tail -n 3 /var/lib/matriarch/postgresql.log | grep 'immediate shutdown' >&2`

// inSequence calls do for one host at a time, and returns the duration of the slowest call.
func inSequence(hosts []*host, do func(*host) error) (longest time.Duration, err error) {
	for _, h := range hosts {
		began := time.Now()
		if err := do(h); err != nil {
			return longest, err
		}
		longest = max(longest, time.Since(began))
	}
	return longest, nil
}

// stopAll stops and restarts the whole cluster three times: all nodes concurrently, then one at a time with the
// primaries first, and then with the standbys first. In the sequential rounds, nodes start in the reverse order of
// stopping, and the last nodes to stop have no Raft majority.
func (s *session) stopAll(ctx context.Context) (string, error) {
	stop := func(h *host) error { _, err := h.ssh(ctx, cleanStopScript); return err }
	start := func(h *host) error { _, err := h.ssh(ctx, "systemctl start matriarch"); return err }
	began := time.Now()
	if err := inParallel(s.nodes, stop); err != nil {
		return "", fmt.Errorf("concurrently: %w", err)
	}
	stopped := time.Since(began)
	began = time.Now()
	if err := errors.Join(inParallel(s.nodes, start), s.waitHealthy(ctx, s.nodes[0])); err != nil {
		return "", fmt.Errorf("concurrently: %w", err)
	}
	summary := fmt.Sprintf("concurrently: down after %.1f s, healthy %.1f s after the start", stopped.Seconds(),
		time.Since(began).Seconds())

	for _, first := range []string{"primaries", "standbys"} {
		order, err := s.primariesFirst(ctx)
		if err != nil {
			return summary, err
		}
		if first == "standbys" {
			slices.Reverse(order)
		}
		longest, err := inSequence(order, stop)
		if err != nil {
			return summary, fmt.Errorf("%s first: %w", first, err)
		}
		slices.Reverse(order)
		began = time.Now()
		if _, err := inSequence(order, start); err != nil {
			return summary, fmt.Errorf("%s first: %w", first, err)
		}
		if err := s.waitHealthy(ctx, s.nodes[0]); err != nil {
			return summary, fmt.Errorf("%s first: %w", first, err)
		}
		summary += fmt.Sprintf("; %s first: longest stop %.1f s, healthy %.1f s after the first start", first,
			longest.Seconds(), time.Since(began).Seconds())
	}
	for _, w := range s.writers {
		if err := w.waitForWrite(ctx); err != nil {
			return summary, err
		}
	}
	return summary, nil
}

func (s *session) primariesFirst(ctx context.Context) ([]*host, error) {
	f, err := s.status(ctx, s.nodes[0])
	if err != nil {
		return nil, err
	}
	var primaries, standbys []*host
	for _, h := range s.nodes {
		if slices.ContainsFunc(f.Groups, func(g group) bool { return g.Primary == h.name }) {
			primaries = append(primaries, h)
		} else {
			standbys = append(standbys, h)
		}
	}
	return append(primaries, standbys...), nil
}

// restore backs up the cluster state, removes it from every node, and restores it from the backup. PostgreSQL's data is
// not touched.
func (s *session) restore(ctx context.Context) (string, error) {
	_, err := s.runPlaybookOK(ctx, s.inv, "backup-cluster-state", "-e", "matriarch_backup_dir="+s.dir+"/backups")
	if err != nil {
		return "", err
	}
	files, err := filepath.Glob(filepath.Join(s.dir, "backups", "*.snapshot"))
	if err != nil || len(files) != 1 {
		return "", fmt.Errorf("got %q, want one snapshot file (%w)", files, err)
	}
	if st, err := os.Stat(files[0]); err != nil || st.Mode().Perm() != 0o600 {
		return "", fmt.Errorf("the snapshot file does not have mode 0600 (%w)", err)
	}
	if err := inParallel(s.nodes, func(h *host) error {
		_, err := h.ssh(ctx, "systemctl stop matriarch && mv /var/lib/matriarch/raft /root/raft.lost")
		return err
	}); err != nil {
		return "", err
	}
	began := time.Now()
	_, err = s.runPlaybookOK(ctx, s.inv, "restore-cluster-state",
		"-e", "matriarch_backup="+files[0], "-e", "matriarch_confirm=restore")
	if err != nil {
		return "", err
	}
	if err := s.waitHealthy(ctx, s.nodes[0]); err != nil {
		return "", err
	}
	for _, w := range s.writers {
		if err := w.waitForWrite(ctx); err != nil {
			return "", err
		}
	}
	_, err = s.nodes[0].ssh(ctx, "! ls /var/lib/matriarch/secrets/*.snapshot 2>/dev/null")
	return fmt.Sprintf("restored in %.0f s, no snapshot left on the hosts", time.Since(began).Seconds()), err
}

func (s *session) checkData(ctx context.Context) (string, error) {
	var parts []string
	for _, w := range s.writers {
		summary, err := w.check(ctx)
		if err != nil {
			return "", err
		}
		parts = append(parts, summary)
	}
	return strings.Join(parts, "; "), nil
}

func (s *session) uninstall(ctx context.Context) (string, error) {
	if _, err := s.runPlaybookOK(ctx, s.inv, "uninstall", "-e", "matriarch_confirm=yes"); err == nil {
		return "", errors.New("uninstall ran without the correct confirmation")
	}
	if err := s.waitHealthy(ctx, s.nodes[0]); err != nil {
		return "", err
	}
	if _, err := s.runPlaybookOK(ctx, s.inv, "uninstall", "-e", "matriarch_confirm=uninstall"); err != nil {
		return "", err
	}
	if err := inParallel(s.nodes, func(h *host) error {
		_, err := h.ssh(ctx, noProcessesScript+" && test ! -e /usr/bin/matriarch"+
			" && ! systemctl is-active -q matriarch-gateway"+
			" && test -f /var/lib/matriarch/pgdata/PG_VERSION && test -f /etc/matriarch/matriarch.yml")
		return err
	}); err != nil {
		return "", err
	}
	return "refused without confirmation; data and configuration retained", nil
}

// siteAfterUninstall installs Matriarch again, and checks that the cluster resumes with its data.
func (s *session) siteAfterUninstall(ctx context.Context) (string, error) {
	r, err := s.runPlaybookOK(ctx, s.inv, "site", "-e", "matriarch_binary="+s.currentBinary())
	if err != nil {
		return "", err
	}
	if err := s.waitHealthy(ctx, s.nodes[0]); err != nil {
		return "", err
	}
	summary, err := s.checkData(ctx)
	return fmt.Sprintf("changed=%d; %s", r.changed, summary), err
}

// trixie tests a single-host cluster with another Debian release and another PostgreSQL version.
func (s *session) trixie(ctx context.Context) (string, error) {
	h := s.addHost("alone", "trixie", 0)
	if err := h.provision(); err != nil {
		return "", err
	}
	if err := h.boot(ctx); err != nil {
		return "", err
	}
	inv, err := s.inventory("trixie", []*host{h})
	if err != nil {
		return "", err
	}
	if _, err := s.runPlaybookOK(ctx, inv, "site"); err != nil {
		return "", err
	}
	if err := s.waitHealthy(ctx, h); err != nil {
		return "", err
	}
	if _, err := expectUnchanged(s.runPlaybookOK(ctx, inv, "site")); err != nil {
		return "", err
	}
	took, err := s.restart(ctx, h)
	if err != nil {
		return "", err
	}
	if _, err := h.ssh(ctx, cleanStopScript+" && systemctl start matriarch"); err != nil {
		return "", err
	}
	if err := s.waitHealthy(ctx, h); err != nil {
		return "", err
	}
	out, err := h.ssh(ctx, "systemctl --version | head -1; cat /var/lib/matriarch/pgdata/PG_VERSION")
	versions := strings.ReplaceAll(out, "\n", ", PostgreSQL ")
	return fmt.Sprintf("%s; restarted in %.1f s, stopped cleanly", versions, took.Seconds()), err
}

// createTwoSites creates a separate cluster from an inventory that puts one of its two hosts at another site.
func (s *session) createTwoSites(ctx context.Context) (string, error) {
	hosts := []*host{s.addHost("near", "bookworm", 0), s.addHost("far", "bookworm", 0)}
	err := inParallel(hosts, func(h *host) error { return errors.Join(h.provision(), h.boot(ctx)) })
	inv, invErr := s.inventory("sites", hosts, `matriarch_site: "{{ 'b' if inventory_hostname == 'far' else '' }}"`)
	if err := errors.Join(err, invErr); err != nil {
		return "", err
	}
	if _, err := s.runPlaybookOK(ctx, inv, "site", "-e", "matriarch_citus_source=none"); err != nil {
		return "", err
	}
	return "the host at site b is asynchronous", s.waitForStandbys(ctx, hosts[0], "async")
}
