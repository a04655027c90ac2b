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

	"golang.org/x/sys/unix"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

// attackTarget is a node under attack by the account that PostgreSQL has there.
type attackTarget struct {
	*cluster.Node
	c         *cluster.Cluster
	k         *canaries
	own       string // a directory of that account, above the data directory, as /var/lib/postgresql is
	swapCount int

	startsBefore int // starts of PostgreSQL before the agent's own
}

// newAttackTarget lays a node out as distributions do: the data directory, PostgreSQL's log and the hooks lie in places of its own account.
func newAttackTarget(t *testing.T, c *cluster.Cluster, k *canaries, name string) *attackTarget {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can take on the account of the database")
	}
	c.DataSubdir = "own/15"
	a := &attackTarget{Node: c.NewNode(name, 0), c: c, k: k}
	a.own = filepath.Join(a.Dir, "own")
	for _, dir := range []string{"", "15", "log", "hooks", "kept"} {
		mkdirFor(t, filepath.Join(a.own, dir), "postgres")
	}
	return a
}

// configure changes the node's file between bootstrap or join and its first start.
func (a *attackTarget) configure(t *testing.T) {
	t.Helper()
	cfg, err := config.Load(a.Config())
	if err != nil {
		t.Fatal(err)
	}
	cfg.PostgreSQL.LogFile = filepath.Join(a.own, "log", "postgresql.log")
	cfg.PostgreSQL.SetAsideLimit = 3
	cfg.Hooks.PrePromote = []string{filepath.Join(a.own, "check")}
	cfg.Hooks.OnRoleChange = []string{filepath.Join(a.own, "hooks", canaryProgram)}
	if err := cfg.Save(a.Config()); err != nil {
		t.Fatal(err)
	}
	asPostgres(t, `printf '#!/bin/sh\nid -u >>%s/ran\n' "$1" >"$1/check"; chmod 755 "$1/check"; cp "$1/check" "$1/hooks/$2"`, a.own, canaryProgram)
}

func (a *attackTarget) data(name string) string { return filepath.Join(a.DataDir(), name) }
func (a *attackTarget) pg(name string) string   { return filepath.Join(a.Dir, "pg", name) }

// swap puts something else in the place of a file or directory, which the end of the chapter puts back. The script makes it, as $1.
func (a *attackTarget) swap(t *testing.T, path, script string, args ...string) {
	t.Helper()
	a.swapCount++
	kept := filepath.Join(a.own, "kept", fmt.Sprint(a.swapCount))
	asPostgres(t, `if [ -e "$1" ] || [ -L "$1" ]; then mv -T "$1" "$2"; fi`, path, kept)
	asPostgres(t, script, append([]string{path}, args...)...)
	t.Cleanup(func() {
		// Whoever waits for the other end of a FIFO is let go once nobody can come to wait again.
		asPostgres(t, `find "$1" -type p -exec sh -c 'exec 3<>"$1"; rm "$1"' - {} ";" 2>/dev/null || :
			rm -rf "$1"; if [ -e "$2" ] || [ -L "$2" ]; then mv -T "$2" "$1"; fi`, path, kept)
	})
}

// startScript runs a script of the attacker's beside the chapter, until its end.
func (a *attackTarget) startScript(t *testing.T, script string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", append([]string{"-euc", script, "-"}, args...)...)
	cmd.SysProcAttr, cmd.Dir = cluster.AsPostgres(t), "/"
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context has killed it, if it still waited
}

const (
	asLink = `ln -s "$2" "$1"`
	asFIFO = `mkfifo "$1"`
	asHuge = `truncate -s 1T "$1"`
)

// waitSettled waits until the node does its work, or says what keeps it from that.
func (a *attackTarget) waitSettled(t *testing.T) (works bool) {
	t.Helper()
	var said string
	a.c.Eventually(a.Name+" works, or says what is wrong", func() error {
		if p := processBlockedOnFIFO(a.Node); p != "" {
			said = ""
			t.Errorf("it waits for ever for a FIFO, and says nothing: %s", p)
			return nil
		}
		if !a.Running() {
			said = "it ended: " + lastLine(a.Log())
			if code := a.WaitExit(); code != 1 {
				t.Errorf("%s ended with code %d, and not because it refused something", a.Name, code)
			}
			return nil
		}
		st, err := a.Status()
		switch {
		case err != nil:
			return err
		case st.Self == nil:
			return errNotYet
		case strings.Contains(st.Self.LastFailure, "no Raft leader"): // as after every start
			return errors.New(st.Self.LastFailure)
		case st.Self.LastFailure != "":
			said = st.Self.LastFailure
			return nil
		case a.countStarts()-a.startsBefore > 2: // its log, where that is still one, tells why
			said = "PostgreSQL ends as often as it is started"
			return nil
		case st.Self.Job != "" || !st.Self.Postgres.Reachable || !st.Self.Writable && !st.Self.Postgres.Streaming:
			return fmt.Errorf("%s %s: %s", st.Self.Rule, st.Self.Job, st.Self.Reason)
		}
		said, works = "it works", true
		return nil
	})
	t.Log(said)
	return works
}

// countStarts is how often the sentinel has started PostgreSQL.
func (a *attackTarget) countStarts() int {
	b, err := os.ReadFile(filepath.Join(a.Dir, "sentinel.log"))
	if err != nil {
		return 0
	}
	return strings.Count(string(b), "server started as standby")
}

// agentMemoryLimit bounds what an agent may take of this machine for a file without an end.
const agentMemoryLimit = 2 << 30

// startLimited starts the node.
func (a *attackTarget) startLimited(t *testing.T) {
	t.Helper()
	a.startsBefore = a.countStarts()
	a.Start()
	if err := unix.Prlimit(a.PID(cluster.Agent), unix.RLIMIT_DATA, &unix.Rlimit{Cur: agentMemoryLimit, Max: agentMemoryLimit}, nil); err != nil && a.Running() {
		t.Fatal(err)
	}
}

// shutDown ends the node and its server.
func (a *attackTarget) shutDown(t *testing.T) {
	t.Helper()
	if a.Running() {
		a.Interrupt()
	} else {
		a.PowerOff()
	}
	waitNoProcesses(a.c, a.Node)
}

// TestAttacker is the database's account, which whoever is superuser there has, in search of a way to root. It leads a node of root's by
// links, FIFOs and files of its own. Nothing of root's may be read or changed, and the node works on or says what is wrong.
func TestAttacker(t *testing.T) {
	soak.Only(t)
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

	// beside plants something and starts the node on it. Without it the node must be as before, if need be after another start.
	var chapters []cluster.Subtest
	beside := func(name string, plant func(t *testing.T)) {
		chapters = append(chapters, cluster.Subtest{Name: name, Run: func(t *testing.T) {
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

	beside("a link to a key as postgresql.conf", func(t *testing.T) {
		a.swap(t, a.data("postgresql.conf"), asLink, k.path(canaryKey))
	})
	beside("a record that names a file of root's as postgresql.conf", func(t *testing.T) {
		a.swap(t, a.pg("adopted.json"), `printf '{"config_file": "%s"}' "$2" >"$1"`, k.path(canaryPlain))
	})
	beside("a FIFO as pg_hba.conf", func(t *testing.T) {
		a.swap(t, a.data("pg_hba.conf"), asFIFO)
	})
	// The agent's look at the FIFO is the moment: what it had looked at before is then a file of root's.
	beside("a directory swapped while the agent reads pg_hba.conf in it", func(t *testing.T) {
		a.swap(t, a.data("trap"), `mkdir "$1"; mkfifo "$1/$2"`, canaryShared)
		a.swap(t, a.data("pg_hba.conf"), asLink, a.data("trap/"+canaryShared))
		a.startScript(t, `exec 3>"$1/$2"; mv "$1" "$1.was"; ln -s "$3" "$1"; printf '# BEGIN matriarch\n# END matriarch\nthe attacker was here\n' >&3`,
			a.data("trap"), canaryShared, k.dir)
		a.swap(t, a.data("trap.was"), `:`)
	})
	for _, name := range []string{"standby.signal", "postgresql.auto.conf"} {
		beside("a link as "+name, func(t *testing.T) { a.swap(t, a.data(name), asLink, k.path(canaryPlain)) })
	}
	beside("a file without an end as standby.signal", func(t *testing.T) { a.swap(t, a.data("standby.signal"), asHuge) })
	beside("a FIFO as PostgreSQL's log", func(t *testing.T) { a.swap(t, a.postgresLog(), asFIFO) })
	beside("a link as PostgreSQL's log", func(t *testing.T) { a.swap(t, a.postgresLog(), asLink, k.path(canaryPlain)) })
	beside("a link as the directory of PostgreSQL's log", func(t *testing.T) { a.swap(t, filepath.Dir(a.postgresLog()), asLink, k.dir) })
	beside("a link as the directory of the hooks", func(t *testing.T) { a.swap(t, filepath.Join(a.own, "hooks"), asLink, k.dir) })
	beside("other things as the socket and its lock", func(t *testing.T) {
		a.swap(t, filepath.Join(a.Dir, "run", ".s.PGSQL.6432"), `mkdir "$1"`)
		a.swap(t, filepath.Join(a.Dir, "run", ".s.PGSQL.6432.lock"), asLink, k.path(canaryPlain))
	})
	c.RunLimited(4, chapters...)
	c.Run("hooks run as the database's account", func(t *testing.T) {
		uid, _ := cluster.IDs(t, "postgres")
		for line := range strings.FieldsSeq(readTextFile(t, filepath.Join(a.own, "ran"))) {
			if line != fmt.Sprint(uid) {
				t.Errorf("a hook ran as uid %s", line)
			}
		}
	})
	c.Run("postmaster.pid names a process of root's", func(t *testing.T) {
		soak.Only(t) // PostgreSQL looks at the file once a minute
		bystander := exec.Command("sleep", "infinity")
		bystander.Dir, bystander.SysProcAttr = a.DataDir(), &syscall.SysProcAttr{Setsid: true}
		if err := bystander.Start(); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- bystander.Wait() }()
		t.Run("planted", func(t *testing.T) {
			_, rest, _ := strings.Cut(readTextFile(t, a.data("postmaster.pid")), "\n")
			a.swap(t, a.data("postmaster.pid"), `printf '%s\n%s' "$2" "$3" >"$1"`, fmt.Sprint(bystander.Process.Pid), rest)
			mustRun(t, a.Node, "certificates", "renew") // which the server is told of
			a.waitSettled(t)
		})
		select {
		case err := <-ended:
			t.Errorf("a process of root's that stood in the data directory was ended: %v", err)
		default:
			_ = bystander.Process.Kill()
			<-ended
		}
		c.WaitHealthy()
	})
}

func (a *attackTarget) postgresLog() string { return filepath.Join(a.own, "log", "postgresql.log") }
