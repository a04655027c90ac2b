package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// upgradeGapTarget is the target for the longest write gap during an upgrade on an idle machine. Exceeding it is
// reported, but is not a failure.
const upgradeGapTarget = 250 * time.Millisecond

// session is the state of one run: the testbed, the cluster on it, and the writers.
type session struct {
	*testbed
	o       options
	inv     string
	nodes   []*host // the members of the cluster
	writers []*writer

	upgraded bool
	new      *host // booted, but not yet a member
}

// noProcessesScript fails if a Matriarch or PostgreSQL process is running on the host, and lists such processes. It
// ignores the gateway, and a process that has exited, but that systemd has not reaped yet.
const noProcessesScript = `{ pgrep --list-full --exact --runstates R,S,D,T 'postgres|matriarch'` +
	` | grep -v 'matriarch gateway ' >&2; [[ ${PIPESTATUS[*]} = [01]' 1' ]]; }`

// step is one test step, and one row of the summary table.
type step struct {
	name  string
	scope stepScope
	do    func(context.Context) (string, error)
}

// stepScope determines which runs include a step.
type stepScope int

const (
	always stepScope = iota
	full             // skipped with -reduced
	named            // only when -only names it
)

func (b *testbed) run(ctx context.Context, o options) error {
	s := &session{testbed: b, o: o}
	setup := []step{{"hosts boot", always, s.bootAll}, {"check mode", full, s.checkMode}, {"site", always, s.site}}
	steps := []step{
		{"lint", always, s.lint},
		{"site without a host", full, s.siteWithoutHost},
		{"site again", always, s.siteAgain},
		{"check mode again", named, s.checkAgain},
		{"hardening", full, s.hardening},
		{"writers", always, s.startWriters},
		{"gateway", always, s.checkGateway},
		{"upgrade to no program", full, s.upgradeBroken},
		{"upgrade-matriarch", always, s.upgrade},
		{"upgrade again", named, s.upgradeAgain},
		{"upgrade-postgres-minor", full, s.upgradeMinor},
		{"systemctl restart", full, s.restartAll},
		{"rotate-certificates", full, s.rotateCertificates},
		{"add-node that fails", full, s.addNodeFails},
		{"add-node", full, s.addNode},
		{"remove-node", full, s.removeNode},
		{"stop primary", always, s.stopPrimary},
		{"reboot primary", full, s.rebootBehindGateway},
		{"power cut primary", always, s.powerCut},
		{"gateway again", always, s.checkGateway},
		{"convert the gateway", full, s.convertGateway},
		{"hung agent of a standby", full, s.hungStandby},
		{"hung agent of a primary", full, s.hungPrimary},
		{"stop all in any order", full, s.stopAll},
		{"backup and restore", full, s.restore},
		{"upgrade-citus", full, s.upgradeCitus},
		{"data", always, s.checkData},
		{"secrets in output", always, func(ctx context.Context) (string, error) {
			return "none", s.checkNoSecretsInOutput(ctx, s.nodes[0])
		}},
		{"uninstall", full, s.uninstall},
		{"site after uninstall", named, s.siteAfterUninstall},
		{"trixie", full, s.trixie},
		{"upgrade-postgres-major", full, s.upgradeMajor},
		{"purge the old version", full, s.purgeOldVersion},
		{"second site", full, s.createTwoSites},
		{"quick start", full, s.quickStart},
	}
	var errs []error
	for i, st := range append(setup, steps...) {
		needed := st.scope == always && i < len(setup) || st.name == "writers"
		if !needed && !o.wants(st) {
			continue
		}
		began := time.Now()
		summary, err := st.do(ctx)
		if err != nil {
			summary = "FAILED: " + err.Error()
			errs = append(errs, fmt.Errorf("%s: %w", st.name, err))
		}
		b.table.row(st.name, time.Since(began), summary)
		if err != nil && needed {
			break
		}
	}
	return errors.Join(errs...)
}

func (s *session) bootAll(ctx context.Context) (string, error) {
	groups := map[string]int{"coord-1": 0, "coord-2": 0, "coord-3": 0}
	names := []string{"coord-1", "coord-2", "coord-3"}
	if !s.o.reduced {
		for _, n := range []string{"work1-1", "work1-2", "work2-1", "work2-2"} {
			names = append(names, n)
			groups[n] = int(n[4] - '0')
		}
	}
	for _, n := range names {
		s.nodes = append(s.nodes, s.addHost(n, "bookworm", groups[n]))
	}
	s.nodes[0].gateway = true
	s.nodes[2].arbiter = s.o.arbiter
	if err := inParallel(s.nodes, (*host).provision); err != nil {
		return "", err
	}
	var err error
	s.inv, err = s.inventory("inventory", s.nodes)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%d hosts", len(s.nodes)), inParallel(s.nodes, func(h *host) error { return h.boot(ctx) })
}

func (s *session) lint(ctx context.Context) (string, error) {
	const script = "cd deploy/ansible && yamllint . && ansible-lint --offline -q --nocolor *.yml roles/matriarch"
	cmd := exec.CommandContext(ctx, "bash", "-c", script)
	cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "ANSIBLE_HOME="+s.dir+"/ansible")
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out)
	}
	return "clean", err
}

func (s *session) checkMode(ctx context.Context) (string, error) {
	for _, variable := range []string{"matriarch_package=", "matriarch_package=" + filepath.Join(s.dir, "matriarch")} {
		if _, err := s.runPlaybookOK(ctx, s.inv, "site", "--check", "-e", variable); err != nil {
			return "", err
		}
	}
	out, err := s.nodes[0].ssh(ctx, "ls /usr/bin/matriarch /var/lib/matriarch 2>/dev/null | wc -l")
	if err == nil && out != "0" {
		err = errors.New("check mode changed the host")
	}
	return "nothing changed", err
}

func (s *session) site(ctx context.Context) (string, error) {
	r, err := s.runPlaybookOK(ctx, s.inv, "site")
	if err != nil {
		return "", err
	}
	if err := s.waitHealthy(ctx, s.nodes[0]); err != nil {
		return "", err
	}
	f, err := s.status(ctx, s.nodes[0])
	arbiters := 0
	for _, m := range f.Members {
		if m.Role == "Arbiter" {
			arbiters++
		}
	}
	if err == nil && (arbiters > 0) != s.o.arbiter {
		err = fmt.Errorf("%d arbiters", arbiters)
	}
	return fmt.Sprintf("changed=%d, %d arbiters", r.changed, arbiters), err
}

// hardening reports the unit's exposure score from systemd-analyze, which ranges from 0 (locked down) to 10
// (unprotected). It fails if the score is above 4.0.
func (s *session) hardening(ctx context.Context) (string, error) {
	out, err := s.nodes[0].ssh(ctx, hardeningScript)
	return strings.Trim(out, "→ "), err
}

// hardeningScript prints the line with the score, and exits with the code of systemd-analyze.
const hardeningScript = "set -o pipefail; " +
	"systemd-analyze security --no-pager --threshold=40 matriarch.service | tail -n 1"

func expectUnchanged(r recap, err error) (string, error) {
	if err == nil && r.changed > 0 {
		err = fmt.Errorf("changed=%d", r.changed)
	}
	return "changed=0", err
}

func (s *session) siteAgain(ctx context.Context) (string, error) {
	return expectUnchanged(s.runPlaybookOK(ctx, s.inv, "site"))
}

func (s *session) checkAgain(ctx context.Context) (string, error) {
	return expectUnchanged(s.runPlaybookOK(ctx, s.inv, "site", "--check", "--diff"))
}

// siteWithoutHost runs site.yml while one host is down, which must not affect the other hosts. The next step runs it
// again with all hosts.
func (s *session) siteWithoutHost(ctx context.Context) (string, error) {
	gone := s.nodes[len(s.nodes)-1]
	if err := gone.powerCut(); err != nil {
		return "", err
	}
	r, err := s.runPlaybook(ctx, s.inv, "site")
	if err == nil || r.unreachable != 1 || r.failed != 0 || r.changed != 0 {
		return "", fmt.Errorf("got %+v, want one unreachable host and no failures or changes (%w)", r, err)
	}
	return "one unreachable, others changed=0", errors.Join(gone.boot(ctx), s.waitHealthy(ctx, s.nodes[0]))
}

func (s *session) startWriters(ctx context.Context) (string, error) {
	groups := []int{0}
	if !s.o.reduced {
		groups = []int{0, 1}
	}
	for _, g := range groups {
		w, err := s.startWriter(ctx, s.nodes[0], g)
		if err != nil {
			return "", err
		}
		s.writers = append(s.writers, w)
		if err := w.waitForWrite(ctx); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("groups %v, one write every %s", groups, writeEvery), nil
}

// measureWrites runs do, and returns the writers' longest gap, their number of failed writes, and a summary.
func (s *session) measureWrites(
	ctx context.Context, do func() error,
) (longest time.Duration, failed int, summary string, err error) {
	for _, w := range s.writers {
		w.startMeasurement()
	}
	if err = do(); err != nil {
		return
	}
	var parts []string
	for _, w := range s.writers {
		if err = w.waitForWrite(ctx); err != nil {
			return
		}
		gap, n, first := w.measurement()
		longest, failed = max(longest, gap), failed+n
		part := fmt.Sprintf("group %d: gap %d ms, %d errors", w.group, gap.Milliseconds(), n)
		if n > 0 {
			part += " (" + first[:min(len(first), 80)] + ")"
		}
		parts = append(parts, part)
	}
	return longest, failed, strings.Join(parts, "; "), nil
}

// upgradeBroken runs the upgrade with an invalid binary. The playbook must stop at the first node, which must keep
// running the old version.
func (s *session) upgradeBroken(ctx context.Context) (string, error) {
	broken := filepath.Join(s.dir, "broken")
	if err := os.WriteFile(broken, []byte("#!/bin/false\n"), 0o600); err != nil {
		return "", err
	}
	_, failed, summary, err := s.measureWrites(ctx, func() error {
		return s.expectUndisturbed(ctx, func() error {
			r, err := s.runPlaybook(ctx, s.inv, "upgrade-matriarch", "-e", "matriarch_binary="+broken)
			if err == nil || r.failed != 1 || r.changed != 0 {
				return fmt.Errorf("got %+v, want one failed host and no changes (%w)", r, err)
			}
			_, err = s.nodes[0].ssh(ctx, "matriarch version")
			return errors.Join(err, s.waitHealthy(ctx, s.nodes[0]))
		})
	})
	if err == nil && failed > 0 {
		err = errors.New(summary)
	}
	return "stopped at the first node, nothing changed; " + summary, err
}

func (s *session) upgrade(ctx context.Context) (string, error) {
	longest, failed, summary, err := s.measureWrites(ctx, func() error {
		binary := filepath.Join(s.dir, "matriarch-new")
		_, err := s.runPlaybookOK(ctx, s.inv, "upgrade-matriarch", "-e", "matriarch_binary="+binary)
		return err
	})
	if err != nil {
		return summary, err
	}
	s.upgraded = true
	f, err := s.status(ctx, s.nodes[0])
	for _, m := range f.Members {
		if m.Version != newVersion {
			err = errors.Join(err, fmt.Errorf("%s runs %s", m.Name, m.Version))
		}
	}
	err = errors.Join(err, s.checkGatewayNotRestarted(ctx))
	if failed > 0 {
		err = errors.Join(err, errors.New(summary))
	}
	if longest > upgradeGapTarget {
		summary += fmt.Sprintf(" (target: %d ms)", upgradeGapTarget.Milliseconds())
	}
	return summary, err
}

func (s *session) upgradeAgain(ctx context.Context) (string, error) {
	binary := filepath.Join(s.dir, "matriarch-new")
	return expectUnchanged(s.runPlaybookOK(ctx, s.inv, "upgrade-matriarch", "-e", "matriarch_binary="+binary))
}

// upgradeMinor replaces the postgres binary on every host, as a minor version upgrade does, and runs the playbook.
// Every server must then run the new binary, and a second run must change nothing.
func (s *session) upgradeMinor(ctx context.Context) (string, error) {
	if err := inParallel(s.nodes, func(h *host) error {
		_, err := h.ssh(ctx, "cd /usr/lib/postgresql/15/bin && cp -p postgres postgres.new && mv postgres.new postgres")
		return err
	}); err != nil {
		return "", err
	}
	_, _, summary, err := s.measureWrites(ctx, func() error {
		_, err := s.runPlaybookOK(ctx, s.inv, "upgrade-postgres-minor")
		return err
	})
	if err != nil {
		return summary, err
	}
	for _, h := range s.nodes {
		now, err := s.nodeState(ctx, h)
		if err == nil {
			_, err = h.ssh(ctx, fmt.Sprintf("! readlink /proc/%d/exe | grep -q deleted", now.Postmaster))
		}
		if err != nil {
			return summary, fmt.Errorf("%s still runs the old binary: %w", h.name, err)
		}
	}
	return summary, s.expectUndisturbed(ctx, func() error {
		_, err := expectUnchanged(s.runPlaybookOK(ctx, s.inv, "upgrade-postgres-minor"))
		return err
	})
}

// restart restarts a node's agent with systemctl, and waits until the new agent reports the same postmaster and lease
// as the old one.
func (s *session) restart(ctx context.Context, h *host) (took time.Duration, err error) {
	before, err := s.nodeState(ctx, h)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	if _, err := h.ssh(ctx, "systemctl restart matriarch"); err != nil {
		return 0, err
	}
	took = time.Since(began)
	return took, s.waitFor(ctx, 30*time.Second, h.name+" has the same postmaster and lease", func() error {
		after, err := s.nodeState(ctx, h)
		if err == nil &&
			(after.serverState() != before.serverState() || after.Processes.Agent == before.Processes.Agent) {
			err = fmt.Errorf("now %s, previously %s", after.serverState(), before.serverState())
		}
		return err
	})
}

func (s *session) restartAll(ctx context.Context) (string, error) {
	var longest time.Duration
	_, failed, summary, err := s.measureWrites(ctx, func() error {
		for _, h := range s.nodes {
			took, err := s.restart(ctx, h)
			if err != nil {
				return err
			}
			longest = max(longest, took)
		}
		return nil
	})
	if err == nil && failed > 0 {
		err = errors.New(summary)
	}
	return fmt.Sprintf("%s; longest restart %.1f s", summary, longest.Seconds()), err
}

// otherNode returns the first node that is not the excluded one.
func (s *session) otherNode(excluded *host) *host {
	for _, h := range s.nodes {
		if h != excluded {
			return h
		}
	}
	return nil
}
