package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"matriarch/internal/util/poll"
)

//go:embed patroni-host.sh
var patroniHostScript string

const (
	patroniSuite = "patroni"
	patronictl   = "patronictl -c /etc/patroni/config.yml "
	psql         = "cd /; sudo -u postgres psql -At "

	// The postmaster's script prints the process ID and the start time, and fails if the server does not answer.
	postmasterScript = "head -1 /var/lib/postgresql/15/main/postmaster.pid; " +
		psql + "-c 'SELECT pg_postmaster_start_time()'"
	onlyMatriarchScript = "systemctl is-active matriarch && systemctl is-enabled patroni && " +
		`test "$(systemctl is-active patroni)" = inactive && ! pgrep -x patroni`
	onlyPatroniScript = "systemctl is-active patroni && ! pgrep -ax matriarch >&2 && " +
		`test "$(systemctl show --value -p KillMode patroni)" = control-group`

	// A watchdog's keepalive is "1", and "V" disarms it. A new session overwrites the file from its start.
	watchdogArmedScript    = `test "$(tail -c 1 /dev/watchdog)" = 1`
	watchdogDisarmedScript = `test "$(tail -c 1 /dev/watchdog)" = V`
)

// patroniSession is a run that takes over a Patroni cluster, and gives it back.
type patroniSession struct {
	*session
	servers []*host // The first server is Patroni's first leader.
	proxy   *host   // runs etcd and HAProxy, and becomes the arbiter
}

// runTakeover stops at the first step that fails, because each step depends on the previous steps.
func (b *testbed) runTakeover(ctx context.Context, o options) error {
	s := &patroniSession{session: &session{testbed: b, o: o}}
	for _, st := range []step{
		{"Patroni cluster", always, s.startPatroni},
		{"check only", always, s.checkHosts},
		{"takeover that is refused", full, s.expectRefusal},
		{"takeover that is interrupted", full, s.interruptTakeover},
		{"takeover", full, s.beginTakeover},
		{"reboot under Matriarch", full, s.rebootUnderMatriarch},
		{"finish", full, s.finishTakeover},
		{"site and upgrade", full, s.runOtherPlaybooks},
		{"takeover-undo", full, s.undoTakeover},
		{"remove Matriarch", full, s.removeMatriarch},
		{"reboot under Patroni", full, s.rebootUnderPatroni},
		{"data", full, s.checkData},
		{"hold", named, s.holdHosts},
	} {
		if st.scope != always && !o.wants(st) {
			continue
		}
		began := time.Now()
		summary, err := st.do(ctx)
		if err != nil {
			b.table.row(st.name, time.Since(began), "FAILED: "+err.Error())
			return fmt.Errorf("%s: %w", st.name, err)
		}
		b.table.row(st.name, time.Since(began), summary)
	}
	return nil
}

// runScript runs a script on each of the hosts, and returns the concatenated output.
func runScript(ctx context.Context, script string, hosts ...*host) (all string, _ error) {
	for _, h := range hosts {
		out, err := h.ssh(ctx, script)
		if err != nil {
			return "", err
		}
		all += out + "\n"
	}
	return all, nil
}

func checkScript(ctx context.Context, script string, hosts ...*host) error {
	_, err := runScript(ctx, script, hosts...)
	return err
}

func (s *patroniSession) awaitScript(ctx context.Context, script string, hosts ...*host) error {
	return s.waitFor(ctx, 2*time.Minute, "a check passes", func() error { return checkScript(ctx, script, hosts...) })
}

// awaitPatroni waits until Patroni has a leader and a synchronous standby, and HAProxy reaches the leader.
func (s *patroniSession) awaitPatroni(ctx context.Context) error {
	return s.awaitScript(ctx, "PGPASSWORD="+password+" psql -h "+s.proxy.ip()+" -U rollout app -Atc "+
		"'SELECT application_name FROM pg_stat_replication' | grep pg-db && "+psql+"-c 'SELECT 1' && "+
		patronictl+"list | grep 'Sync Standby.*running'", s.servers...)
}

func (s *patroniSession) startPatroni(ctx context.Context) (_ string, err error) {
	for _, name := range []string{"db1", "db2", "proxy"} {
		s.nodes = append(s.nodes, s.addHost(name, patroniSuite, 0))
	}
	s.servers, s.proxy = s.nodes[:2], s.nodes[2]
	s.proxy.arbiter = true
	s.inv, err = s.writePatroniInventory()
	if err != nil {
		return "", err
	}
	leader := s.servers[0]
	err = runUntilError(
		func() error { return inParallel(s.nodes, (*host).provision) },
		func() error { return inParallel(s.nodes, func(h *host) error { return h.boot(ctx) }) },
		func() error { return checkScript(ctx, patroniHostScript, s.proxy, leader) },
		func() error { return s.awaitScript(ctx, psql+"-c 'CREATE DATABASE app'", leader) },
		func() error { return createWriterTable(ctx, leader) },
		func() error { return checkScript(ctx, psql+"-c CHECKPOINT", leader) }, // The clone's checkpoint is spread.
		func() error { return checkScript(ctx, patroniHostScript, s.servers[1]) },
		func() error { return s.awaitPatroni(ctx) },
		func() error { return s.awaitScript(ctx, watchdogArmedScript, leader) })
	if err != nil {
		return "", err
	}
	s.writers = []*writer{connectWriter(ctx, 0, []string{s.proxy.ip()})}
	return "synchronous, watchdog armed, one writer through HAProxy", s.writers[0].waitForWrite(ctx)
}

func runUntilError(actions ...func() error) error {
	for _, action := range actions {
		if err := action(); err != nil {
			return err
		}
	}
	return nil
}

// writePatroniInventory leaves PostgreSQL's variables at their defaults. The hosts reach no package repository, so a
// playbook fails if it tries to install PostgreSQL.
func (s *patroniSession) writePatroniInventory() (string, error) {
	var text strings.Builder
	fmt.Fprintf(&text, "[matriarch:vars]\nansible_user=root\nansible_ssh_common_args=%q\n"+
		"matriarch_binary=%s/matriarch\n[matriarch]\n", strings.Join(s.sshFlags(), " "), s.dir)
	for _, h := range s.nodes {
		fmt.Fprintf(&text, "%s ansible_host=%s matriarch_arbiter=%t\n", h.name, h.ip(), h.arbiter)
	}
	path := filepath.Join(s.dir, "inventory")
	return path, os.WriteFile(path, []byte(text.String()), 0o600)
}

// expectNoOutage runs the actions, and returns an error if a write fails or a postmaster changes meanwhile.
func (s *patroniSession) expectNoOutage(ctx context.Context, actions ...func() error) (string, error) {
	before, err := runScript(ctx, postmasterScript, s.servers...)
	if err := errors.Join(err, s.writers[0].waitForWrite(ctx)); err != nil {
		return "", err
	}
	_, failed, summary, err := s.measureWrites(ctx, func() error { return runUntilError(actions...) })
	if err != nil {
		return "", err
	}
	after, err := runScript(ctx, postmasterScript, s.servers...)
	if err == nil && (failed > 0 || after != before) {
		err = fmt.Errorf("%s; the postmasters were %q, and are %q", summary, before, after)
	}
	return "same postmasters; " + summary, err
}

// runPlaybookTwice expects that only the first run changes something. Both runs are verbose, so that the output has the
// arguments and results of all tasks.
func (s *patroniSession) runPlaybookTwice(ctx context.Context, playbook string, args ...string) error {
	for _, wantChanges := range []bool{true, false} {
		r, err := s.runPlaybookOK(ctx, s.inv, playbook, append(args, "-v")...)
		if err != nil {
			return err
		}
		if (r.changed > 0) != wantChanges {
			return fmt.Errorf("%s: changed=%d, want changes: %t", playbook, r.changed, wantChanges)
		}
	}
	return nil
}

func (s *patroniSession) expectFailure(ctx context.Context, message, playbook string, args ...string) error {
	_, err := s.runPlaybook(ctx, s.inv, playbook, args...)
	if err == nil || !strings.Contains(err.Error(), message) {
		return errors.Join(fmt.Errorf("%s did not fail with %q", playbook, message), err)
	}
	return nil
}

func (s *patroniSession) checkUnprepared(ctx context.Context) error {
	return checkScript(ctx, "matriarch version && test ! -e /var/lib/matriarch -a ! -e /etc/matriarch", s.nodes...)
}

func (s *patroniSession) checkHosts(ctx context.Context) (string, error) {
	_, err := s.runPlaybookOK(ctx, s.inv, "takeover", "-e", "matriarch_takeover_check_only=true")
	return "installed, nothing prepared", errors.Join(err, s.checkUnprepared(ctx))
}

// expectRefusal gives the second host a unit that cannot be taken over.
func (s *patroniSession) expectRefusal(ctx context.Context) (string, error) {
	const dropIn = "/etc/systemd/system/patroni.service.d/stop.conf && systemctl daemon-reload"
	return "nothing prepared", errors.Join(
		checkScript(ctx, `printf '[Service]\nExecStop=/bin/true\n' >`+dropIn, s.servers[1]),
		s.expectFailure(ctx, "sets ExecStop", "takeover"), s.checkUnprepared(ctx),
		checkScript(ctx, "rm "+dropIn, s.servers[1]))
}

// interruptTakeover makes the arbiter's join fail. The first node then runs, and the second is only prepared.
func (s *patroniSession) interruptTakeover(ctx context.Context) (string, error) {
	return s.expectNoOutage(ctx,
		func() error { return s.expectFailure(ctx, "5432", "takeover", "-v", "-e", "matriarch_api_port=5432") },
		func() error { return s.expectFailure(ctx, "does not manage", "site") })
}

func (s *patroniSession) beginTakeover(ctx context.Context) (string, error) {
	return s.expectNoOutage(ctx, func() error { return s.runPlaybookTwice(ctx, "takeover") }, func() error {
		return errors.Join(checkScript(ctx, "systemctl start patroni && "+onlyMatriarchScript, s.servers...),
			checkScript(ctx, watchdogDisarmedScript, s.servers[0]), s.checkNoSecretsInOutput(ctx, s.servers[0]))
	})
}

// rebootHost returns when systemd has started all enabled units again.
func (s *patroniSession) rebootHost(ctx context.Context, h *host) error {
	if err := checkScript(ctx, "touch /run/old-boot && systemctl reboot", h); err != nil {
		return err
	}
	return s.awaitScript(ctx, "test ! -e /run/old-boot && systemctl is-active multi-user.target", h)
}

// rebootUnderMatriarch reboots the primary's host while its postmaster is still in the cgroup of Patroni's unit.
func (s *patroniSession) rebootUnderMatriarch(ctx context.Context) (string, error) {
	const hasAddress = "ip address | grep 10.77.0.100"
	return "only Matriarch starts, and a callback with sudo moves an address", runUntilError(
		func() error { return s.rebootHost(ctx, s.servers[0]) },
		func() error {
			return s.awaitScript(ctx, psql+"-c 'TABLE pg_stat_wal_receiver' | grep streaming", s.servers[0])
		},
		func() error { return s.awaitScript(ctx, hasAddress, s.servers[1]) },
		func() error { return s.awaitScript(ctx, "! "+hasAddress, s.servers[0]) },
		func() error { return checkScript(ctx, onlyMatriarchScript, s.servers...) })
}

func (s *patroniSession) finishTakeover(ctx context.Context) (string, error) {
	if err := s.runPlaybookTwice(ctx, "takeover", "-e", "matriarch_takeover_finish=true"); err != nil {
		return "", err
	}
	return "the servers run in Matriarch's unit",
		checkScript(ctx, "grep matriarch.service /proc/$(pgrep -ox postgres)/cgroup", s.servers...)
}

func (s *patroniSession) runOtherPlaybooks(ctx context.Context) (string, error) {
	const files = " /etc/matriarch/matriarch.yml /root/translated.yml"
	return s.expectNoOutage(ctx,
		func() error { return checkScript(ctx, "cp"+files, s.servers...) },
		func() error { _, err := s.runPlaybookOK(ctx, s.inv, "site"); return err },
		func() error {
			_, err := s.runPlaybookOK(ctx, s.inv, "upgrade-matriarch", "-e", "matriarch_binary="+s.dir+"/matriarch-new")
			return err
		},
		func() error {
			return checkScript(ctx, "systemctl is-enabled postgresql && diff >&2"+files, s.servers...)
		})
}

func (s *patroniSession) undoTakeover(ctx context.Context) (string, error) {
	return s.expectNoOutage(ctx,
		func() error { return s.runPlaybookTwice(ctx, "takeover-undo") },
		func() error { return s.awaitPatroni(ctx) },
		func() error { return s.awaitScript(ctx, watchdogArmedScript, s.servers[1]) })
}

var removalCommands = regexp.MustCompile(`(?s)## Remove Matriarch after an undo.*?\n\n(    .*?)\n\n`)

// removeMatriarch runs the commands that the runbook has for this purpose.
func (s *patroniSession) removeMatriarch(ctx context.Context) (string, error) {
	runbook, err := os.ReadFile("docs/runbooks/takeover.md")
	commands := removalCommands.FindSubmatch(runbook)
	if commands == nil {
		return "", errors.Join(errors.New("could not find the removal commands in the runbook"), err)
	}
	err = checkScript(ctx, patronictl+"restart --force 15-main pg-db1 pg-db2", s.servers[0])
	if err := errors.Join(err, s.awaitPatroni(ctx)); err != nil {
		return "", err
	}
	return s.expectNoOutage(ctx,
		func() error { return checkScript(ctx, "set -e\n"+string(commands[1]), s.nodes...) },
		func() error { return s.awaitScript(ctx, onlyPatroniScript, s.servers...) })
}

func (s *patroniSession) rebootUnderPatroni(ctx context.Context) (string, error) {
	return "only Patroni starts", runUntilError(
		func() error { return inParallel(s.servers, func(h *host) error { return s.rebootHost(ctx, h) }) },
		func() error { return s.awaitPatroni(ctx) },
		func() error { return s.writers[0].waitForWrite(ctx) },
		func() error { return checkScript(ctx, onlyPatroniScript, s.servers...) })
}

// holdHosts keeps the hosts running until a file is deleted. The control sockets of ssh make the hosts reachable from
// outside the sandbox's network.
func (s *patroniSession) holdHosts(ctx context.Context) (string, error) {
	config := filepath.Join(s.out, "ssh_config")
	if err := os.WriteFile(config, []byte("ControlPath "+s.dir+"/%n.ssh\nProxyCommand false\n"), 0o600); err != nil {
		return "", err
	}
	for _, h := range s.nodes {
		go func() {
			args := append(s.sshFlags(), "-NM", "-o", "ServerAliveInterval=2", "-S", s.dir+"/"+h.name+".ssh", h.ip())
			for ctx.Err() == nil { // A reboot ends the connection.
				_ = exec.CommandContext(ctx, "ssh", args...).Run()
				poll.Sleep(ctx, time.Second)
			}
		}()
	}
	fmt.Fprintf(os.Stderr, "Run 'ssh -F %s db1' (or db2, proxy). Delete that file to stop the hosts.\n", config)
	_, _, summary, err := s.measureWrites(ctx, func() error {
		return poll.Until(ctx, time.Second, func() (bool, error) {
			_, err := os.Stat(config)
			return err != nil, nil
		})
	})
	return summary, err
}
