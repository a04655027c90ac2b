package e2e

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// stormEnvVar is the environment variable that turns a copy of the test binary into the attacker. Its value is a storm
// in JSON.
const stormEnvVar = "MATRIARCH_E2E_STORM"

// storm describes an attacker that repeatedly replaces files that its account may write, and restores them.
type storm struct {
	Seed     uint64
	Dirs     []string // directories whose entries are replaced
	Data     string   // the data directory; it gets no huge files, because other nodes may clone it
	StashDir string   // holds the original files while they are replaced
	Targets  []string // files and directories that root owns, as targets for links
}

// stormFileNames are the names that the attacker also tries in directories where they do not exist.
var stormFileNames = []string{
	"postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "standby.signal", "promote", "postmaster.pid",
	"backup_label", "PG_VERSION",
	"adopted.json", "local.json", "managed.conf", "hba.conf", "pgdata.clone", "pgdata.set-aside-20200101T000000.000Z",
	"matriarch-set-aside.json", "set-aside",
}

// runStorm runs the storm that is given in JSON until standard input is closed. It prints one line for each swap.
func runStorm(order string) int {
	var s storm
	if err := json.Unmarshal([]byte(order), &s); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	over := make(chan struct{})
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); close(over) }()
	r := rand.New(rand.NewPCG(s.Seed, 0)) //nolint:gosec // The sequence must be reproducible.
	for n := 0; ; n++ {
		dir := s.Dirs[r.IntN(len(s.Dirs))]
		path := filepath.Join(dir, stormFileNames[r.IntN(len(stormFileNames))])
		if there, err := os.ReadDir(dir); err == nil && len(there) > 0 && r.IntN(3) > 0 {
			path = filepath.Join(dir, there[r.IntN(len(there))].Name())
		}
		if path == s.StashDir {
			continue
		}
		what, back := s.swap(r, path, filepath.Join(s.StashDir, "storm-"+strconv.Itoa(n)))
		fmt.Println(path, what)
		select {
		case <-time.After(time.Duration(r.IntN(50)) * time.Millisecond): // a random delay, not synchronization
			back()
		case <-over:
			back()
			return 0
		}
	}
}

// swap replaces path by a random kind of file. It returns a description, and a function that restores the original.
func (s storm) swap(r *rand.Rand, path, kept string) (what string, back func()) {
	moved := os.Rename(path, kept)
	if moved != nil && !errors.Is(moved, os.ErrNotExist) {
		return moved.Error(), func() {}
	}
	err := error(nil)
	switch n := r.IntN(10); {
	case n < 5:
		what = s.Targets[r.IntN(len(s.Targets))]
		err = os.Symlink(what, path)
	case n == 5:
		what = []string{"/dev/zero", "/dev/full", "/dev/tty", path}[r.IntN(4)] // The last link is a loop.
		err = os.Symlink(what, path)
	case n == 6:
		what = "a directory"
		err = os.Mkdir(path, 0o700)
	case n == 7 && !strings.HasPrefix(path, s.Data):
		what = "a huge file"
		err = os.WriteFile(path, nil, 0o600)
		if err == nil {
			err = os.Truncate(path, 1<<40)
		}
	default:
		what = "a FIFO"
		err = syscall.Mkfifo(path, 0o600)
	}
	if err != nil {
		what = err.Error()
	}
	planted, _ := os.Lstat(path)
	return what, func() {
		if now, err := os.Lstat(path); err == nil && (planted == nil || !os.SameFile(now, planted)) {
			_ = os.RemoveAll(kept) // Another process has already repaired the path.
			return
		}
		if planted != nil && planted.Mode()&os.ModeNamedPipe != 0 { // Release any process that is blocked on the FIFO.
			if f, err := os.OpenFile(path, os.O_RDWR|syscall.O_NONBLOCK, 0); err == nil {
				defer f.Close()
			}
		}
		_ = os.RemoveAll(path)
		if moved == nil {
			_ = os.Rename(kept, path)
		}
	}
}

// stormProcess is a running attacker.
type stormProcess struct {
	t       *testing.T
	cmd     *exec.Cmd
	stdin   io.Closer
	swaps   atomic.Int64
	read    sync.WaitGroup
	swapLog []string // one line for each swap; complete after stop
}

// startStorm starts the attacker on a node, as PostgreSQL's account.
func (a *attackTarget) startStorm(t *testing.T, seed uint64) *stormProcess {
	t.Helper()
	s := storm{Seed: seed, Data: a.DataDir(), StashDir: filepath.Join(a.own, "kept")}
	s.Dirs = []string{
		a.own, filepath.Dir(a.DataDir()), filepath.Dir(a.postgresLog()), filepath.Join(a.own, "hooks"),
		filepath.Join(a.Dir, "run"), filepath.Join(a.Dir, "pg"), a.pg("tls"), a.pg("pass"),
		// The data directory is listed twice, because most reads happen there.
		a.DataDir(), a.DataDir(), a.data("global"), a.data("pg_wal"), a.data("pg_tblspc"),
	}
	for name := range a.k.initialStat {
		s.Targets = append(s.Targets, filepath.Clean(a.k.path(name)))
	}
	order, err := json.Marshal(s)
	require.NoError(t, err)
	// The account may have no access to the real path of the test binary.
	x := &stormProcess{t: t, cmd: exec.Command("/proc/self/exe")}
	x.cmd.Env = append(os.Environ(), stormEnvVar+"="+string(order))
	x.cmd.Dir, x.cmd.Stderr, x.cmd.SysProcAttr = "/", os.Stderr, cluster.AsPostgres(t)
	x.cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	stdin, err1 := x.cmd.StdinPipe()
	stdout, err2 := x.cmd.StdoutPipe()
	require.NoError(t, errors.Join(err1, err2, x.cmd.Start()))
	x.stdin = stdin
	x.read.Go(func() {
		for lines := bufio.NewScanner(stdout); lines.Scan(); x.swaps.Add(1) {
			x.swapLog = append(x.swapLog, lines.Text())
		}
	})
	t.Cleanup(x.stop)
	return x
}

// stop makes the attacker restore the current swap and exit.
func (x *stormProcess) stop() {
	if x.stdin == nil {
		return
	}
	_ = x.stdin.Close()
	x.stdin = nil
	x.read.Wait()
	_ = x.cmd.Wait()
	_ = os.WriteFile(filepath.Join(x.t.ArtifactDir(), "swaps"), []byte(strings.Join(x.swapLog, "\n")), 0o600)
	x.t.Logf("%d swaps", len(x.swapLog))
}

// waitSwaps waits for n more swaps. The test measures time in swaps.
func (x *stormProcess) waitSwaps(c *cluster.Cluster, n int64) {
	x.t.Helper()
	want := x.swaps.Load() + n
	c.Eventually("the attacker performs more swaps", func() error {
		if have := x.swaps.Load(); have < want {
			return fmt.Errorf("%d of %d swaps", have, want)
		}
		return nil
	})
}

// TestAttackerSwapsFilesAtRandom lets the attacker replace files at random while the node goes through restarts, a
// switchover, a certificate renewal and a clone.
func TestAttackerSwapsFilesAtRandom(t *testing.T) {
	full.Only(t)
	c, k, all := attackedGroup(t)
	a, via := all[1], all[0]
	seed := rand.Uint64()
	if s, err := strconv.ParseUint(os.Getenv("MATRIARCH_STORM_SEED"), 10, 64); err == nil {
		seed = s
	}
	t.Logf("MATRIARCH_STORM_SEED=%d", seed)
	x := a.startStorm(t, seed)
	try := func(args ...string) func() {
		return func() {
			r := via.CLI(args...)
			t.Logf("%v: exit %d %s", args, r.Code, lastLine(r.Err)) // The command may fail during the attack.
		}
	}
	for _, step := range []struct {
		name string
		do   func()
	}{
		{"the agent exits", func() { a.Signal(cluster.Agent, syscall.SIGTERM); a.WaitExit() }},
		{"PostgreSQL is killed", func() { a.killServer() }},
		{"the node becomes primary", try("switchover", "--group", "0", "--candidate", a.Name, "--yes")},
		{"certificates renew", try("certificates", "renew")},
		{"the node loses power", func() { a.PowerOff() }},
		{"the node is cloned again", try("reinit", a.Name, "--yes")},
		{"the agent and PostgreSQL shut down", func() { a.Signal(cluster.Agent, syscall.SIGINT); a.WaitExit() }},
	} {
		t.Log(step.name)
		step.do()
		if !a.Running() {
			a.startLimited(t)
		}
		x.waitSwaps(c, 40)
		a.wantExplanation(t, via)
	}
	x.stop()
	k.wantUntouched(t)

	// The attack may have damaged the data in any way. Directories that were set aside during it are left for the
	// operator to inspect and delete.
	a.PowerOff()
	asPostgres(t, `rm -rf "$1".set-aside-*`, a.DataDir())
	c.WaitPrimary(0, a.Node)
	a.startLimited(t)
	c.Eventually(a.Name+" is cloned again", func() error {
		if r := via.CLI("reinit", a.Name, "--wait", "--yes"); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Err)
		}
		return nil
	})
	c.WaitHealthy()
	k.wantUntouched(t)
}

// killServer kills PostgreSQL if it is running. It does not read postmaster.pid, which the attacker may have replaced.
func (a *attackTarget) killServer() {
	for _, p := range a.Processes() {
		if pid, args, _ := strings.Cut(p, " "); strings.Contains(args, "/postgres -D "+a.DataDir()) {
			if n, err := strconv.Atoi(pid); err == nil {
				_ = syscall.Kill(n, syscall.SIGKILL)
			}
		}
	}
}

// wantExplanation checks that a running node answers explain. If the agent has exited, it checks for exit code 1 (a
// refusal) and restarts the agent.
func (a *attackTarget) wantExplanation(t *testing.T, via *attackTarget) {
	t.Helper()
	if !a.Running() {
		if code := a.WaitExit(); code != 1 {
			t.Errorf("%s ended with code %d: %s", a.Name, code, lastLine(a.Log()))
		}
		t.Logf("%s ended: %s", a.Name, lastLine(a.Log()))
		a.startLimited(t)
		return
	}
	a.c.Eventually(a.Name+" answers explain", func() error {
		if !a.Running() {
			return nil
		}
		r := via.CLI("explain", a.Name)
		if r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Err)
		}
		t.Log(strings.Join(strings.Split(r.Out, "\n")[:2], " "))
		return nil
	})
}
