package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// attackTarget is a node that is attacked by PostgreSQL's operating system account.
type attackTarget struct {
	*cluster.Node
	c         *cluster.Cluster
	k         *canaries
	own       string // a directory of that account above the data directory, like /var/lib/postgresql
	swapCount int

	startsBefore int // how often PostgreSQL had been started before the current agent started
}

// newAttackTarget sets up a node as distributions do: the data directory, the server log and the hooks are in
// directories that PostgreSQL's account owns.
func newAttackTarget(t *testing.T, c *cluster.Cluster, k *canaries, name string) *attackTarget {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can switch to PostgreSQL's account")
	}
	c.DataSubdir = "own/15"
	a := &attackTarget{Node: c.NewNode(name, 0), c: c, k: k}
	a.own = filepath.Join(a.Dir, "own")
	for _, dir := range []string{"", "15", "log", "hooks", "kept"} {
		mkdirFor(t, filepath.Join(a.own, dir), "postgres")
	}
	return a
}

// configure changes the node's configuration file. Call it between bootstrap or join and the first start.
func (a *attackTarget) configure(t *testing.T) {
	t.Helper()
	cfg, err := config.Load(a.Config())
	require.NoError(t, err)
	cfg.PostgreSQL.LogFile = filepath.Join(a.own, "log", "postgresql.log")
	cfg.PostgreSQL.SetAsideLimit = 3
	cfg.Hooks.PrePromote = []string{filepath.Join(a.own, "check")}
	cfg.Hooks.OnRoleChange = []string{filepath.Join(a.own, "hooks", canaryProgram)}
	require.NoError(t, cfg.Save(a.Config()))
	asPostgres(t, `printf '#!/bin/sh\nid -u >>%s/ran\n' "$1" >"$1/check"
		chmod 755 "$1/check"; cp "$1/check" "$1/hooks/$2"`, a.own, canaryProgram)
}

func (a *attackTarget) data(name string) string { return filepath.Join(a.DataDir(), name) }
func (a *attackTarget) pg(name string) string   { return filepath.Join(a.Dir, "pg", name) }

// swap replaces a file or directory until the end of the subtest. The script creates the replacement at the path $1.
func (a *attackTarget) swap(t *testing.T, path, script string, args ...string) {
	t.Helper()
	a.swapCount++
	kept := filepath.Join(a.own, "kept", fmt.Sprint(a.swapCount))
	asPostgres(t, `if [ -e "$1" ] || [ -L "$1" ]; then mv -T "$1" "$2"; fi`, path, kept)
	asPostgres(t, script, append([]string{path}, args...)...)
	t.Cleanup(func() {
		// Release any process that is blocked on a FIFO, and remove the FIFO so that no process can block again.
		asPostgres(t, `find "$1" -type p -exec sh -c 'exec 3<>"$1"; rm "$1"' - {} ";" 2>/dev/null || :
			rm -rf "$1"; if [ -e "$2" ] || [ -L "$2" ]; then mv -T "$2" "$1"; fi`, path, kept)
	})
}

// startScript runs an attacker's script in the background until the end of the subtest.
func (a *attackTarget) startScript(t *testing.T, script string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", append([]string{"-euc", script, "-"}, args...)...)
	cmd.SysProcAttr, cmd.Dir = cluster.AsPostgres(t), "/"
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // The test's context has already killed the script if it was still running.
}

const (
	asLink = `ln -s "$2" "$1"`
	asFIFO = `mkfifo "$1"`
	asHuge = `truncate -s 1T "$1"`
)

// waitSettled waits until the node either works or reports why it cannot work.
func (a *attackTarget) waitSettled(t *testing.T) (works bool) {
	t.Helper()
	var outcome string
	a.c.Eventually(a.Name+" works or reports a failure", func() error {
		if p := processBlockedOnFIFO(a.Node); p != "" {
			outcome = ""
			t.Errorf("a process is blocked on a FIFO, and no failure is reported: %s", p)
			return nil
		}
		if !a.Running() {
			outcome = "the agent exited: " + lastLine(a.Log())
			if code := a.WaitExit(); code != 1 {
				t.Errorf("%s exited with code %d, want 1 (a refusal)", a.Name, code)
			}
			return nil
		}
		st, err := a.Status()
		switch {
		case err != nil:
			return err
		case st.Self == nil:
			return errNotYet
		case strings.Contains(st.Self.LastFailure, "no Raft leader"): // This is normal after every start.
			return errors.New(st.Self.LastFailure)
		case st.Self.LastFailure != "":
			outcome = st.Self.LastFailure
			return nil
		case st.Self.Rule == "R139": // The node reports that its data directory has vanished.
			outcome = st.Self.Reason
			return nil
		case a.countStarts()-a.startsBefore > 2: // The server log has the reason, unless the attacker replaced it.
			outcome = "PostgreSQL exits after every start"
			return nil
		case st.Self.Job != "" || !st.Self.Postgres.Reachable || !st.Self.Writable && !st.Self.Postgres.Streaming:
			return fmt.Errorf("%s %s: %s", st.Self.Rule, st.Self.Job, st.Self.Reason)
		}
		outcome, works = "the node works", true
		return nil
	})
	t.Log(outcome)
	return works
}

// countStarts returns how often the sentinel has started PostgreSQL.
func (a *attackTarget) countStarts() int {
	b, err := os.ReadFile(filepath.Join(a.Dir, "sentinel.log"))
	if err != nil {
		return 0
	}
	return strings.Count(string(b), "server started as standby")
}

// agentMemoryLimit protects this machine from an agent that tries to read a huge file into memory.
const agentMemoryLimit = 2 << 30

// startLimited starts the node's agent with a memory limit.
func (a *attackTarget) startLimited(t *testing.T) {
	t.Helper()
	a.startsBefore = a.countStarts()
	a.Start()
	limit := &unix.Rlimit{Cur: agentMemoryLimit, Max: agentMemoryLimit}
	if err := unix.Prlimit(a.PID(cluster.Agent), unix.RLIMIT_DATA, limit, nil); err != nil && a.Running() {
		t.Fatal(err)
	}
}

// shutDown stops the agent and PostgreSQL.
func (a *attackTarget) shutDown(t *testing.T) {
	t.Helper()
	if a.Running() {
		a.Interrupt()
	} else {
		a.PowerOff()
	}
	waitNoProcesses(a.c, a.Node)
}

// TestAttacker tries to become root from PostgreSQL's account, which every database superuser can use. It plants links,
// FIFOs and files for an agent that runs as root. None of root's files may be read or changed, and the node must either
// keep working or report what is wrong.
func TestAttacker(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	k := newCanaries(t, c.Dir)
	a := newAttackTarget(t, c, k, "n1")
	if r := a.BootstrapOnly(); r.Code != 0 {
		t.Fatalf("bootstrap: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
	a.configure(t)
	a.startLimited(t)
	c.WaitHealthy()
	k.wantUntouched(t)

	// addAttack adds a subtest that plants files and then starts the node. After the files are removed, the node must
	// be healthy again, if necessary after a restart.
	var subtests []cluster.Subtest
	addAttack := func(name string, plant func(t *testing.T)) {
		subtests = append(subtests, cluster.Subtest{Name: name, Run: func(t *testing.T) {
			a.shutDown(t)
			works := false
			t.Run("planted", func(t *testing.T) {
				defer func(whole *testing.T) { c.T = whole }(c.T)
				c.T = t
				plant(t)
				a.startLimited(t)
				works = a.waitSettled(t)
				k.wantUntouched(t)
			})
			if !works {
				a.shutDown(t)
				a.startLimited(t)
			}
			c.WaitHealthy()
		}})
	}

	addAttack("a link to a key as postgresql.conf", func(t *testing.T) {
		a.swap(t, a.data("postgresql.conf"), asLink, k.path(canaryKey))
	})
	addAttack("a record that names a file of root's as postgresql.conf", func(t *testing.T) {
		a.swap(t, a.pg("adopted.json"), `printf '{"config_file": "%s"}' "$2" >"$1"`, k.path(canaryPlain))
	})
	addAttack("a FIFO as pg_hba.conf", func(t *testing.T) {
		a.swap(t, a.data("pg_hba.conf"), asFIFO)
	})
	// When the agent opens the FIFO, the attacker swaps the directory. The path that the agent has already checked then
	// leads to one of root's files.
	addAttack("a directory swapped while the agent reads pg_hba.conf in it", func(t *testing.T) {
		a.swap(t, a.data("trap"), `mkdir "$1"; mkfifo "$1/$2"`, canaryShared)
		a.swap(t, a.data("pg_hba.conf"), asLink, a.data("trap/"+canaryShared))
		a.startScript(t, `exec 3>"$1/$2"; mv "$1" "$1.was"; ln -s "$3" "$1"
			printf '# BEGIN matriarch\n# END matriarch\nthe attacker was here\n' >&3`,
			a.data("trap"), canaryShared, k.dir)
		a.swap(t, a.data("trap.was"), `:`)
	})
	for _, name := range []string{"standby.signal", "postgresql.auto.conf"} {
		addAttack("a link as "+name, func(t *testing.T) { a.swap(t, a.data(name), asLink, k.path(canaryPlain)) })
	}
	addAttack("a huge file as standby.signal", func(t *testing.T) { a.swap(t, a.data("standby.signal"), asHuge) })
	addAttack("a FIFO as PostgreSQL's log", func(t *testing.T) { a.swap(t, a.postgresLog(), asFIFO) })
	addAttack("a link as PostgreSQL's log",
		func(t *testing.T) { a.swap(t, a.postgresLog(), asLink, k.path(canaryPlain)) })
	addAttack("a link as the directory of PostgreSQL's log",
		func(t *testing.T) { a.swap(t, filepath.Dir(a.postgresLog()), asLink, k.dir) })
	addAttack("a link as the directory of the hooks",
		func(t *testing.T) { a.swap(t, filepath.Join(a.own, "hooks"), asLink, k.dir) })
	addAttack("a directory as the socket, and a link as its lock file", func(t *testing.T) {
		a.swap(t, filepath.Join(a.Dir, "run", ".s.PGSQL.6432"), `mkdir "$1"`)
		a.swap(t, filepath.Join(a.Dir, "run", ".s.PGSQL.6432.lock"), asLink, k.path(canaryPlain))
	})
	c.RunAll(subtests...)
	c.Run("hooks run as the database's account", func(t *testing.T) {
		uid, _ := cluster.IDs(t, "postgres")
		for line := range strings.FieldsSeq(readTextFile(t, filepath.Join(a.own, "ran"))) {
			if line != fmt.Sprint(uid) {
				t.Errorf("a hook ran as uid %s", line)
			}
		}
	})
	c.Run("postmaster.pid names a process of root's", func(t *testing.T) {
		full.Only(t) // PostgreSQL checks the file only once a minute.
		bystander := exec.Command("sleep", "infinity")
		bystander.Dir, bystander.SysProcAttr = a.DataDir(), &syscall.SysProcAttr{Setsid: true}
		require.NoError(t, bystander.Start())
		ended := make(chan error, 1)
		go func() { ended <- bystander.Wait() }()
		t.Run("planted", func(t *testing.T) {
			_, rest, _ := strings.Cut(readTextFile(t, a.data("postmaster.pid")), "\n")
			a.swap(t, a.data("postmaster.pid"), `printf '%s\n%s' "$2" "$3" >"$1"`, fmt.Sprint(bystander.Process.Pid),
				rest)
			mustRun(t, a.Node, "certificates", "renew") // This signals the server to reload.
			a.waitSettled(t)
		})
		select {
		case err := <-ended:
			t.Errorf("a process of root's that ran in the data directory was terminated: %v", err)
		default:
			_ = bystander.Process.Kill()
			<-ended
		}
		c.WaitHealthy()
	})
}

func (a *attackTarget) postgresLog() string { return filepath.Join(a.own, "log", "postgresql.log") }
