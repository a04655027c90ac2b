package e2e

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

// TestBadInput checks that invalid input is refused with a one-line error that names the problem, and that nothing is
// changed.
func TestBadInput(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)

	c.Run("command line", func(t *testing.T) {
		for _, bad := range []struct {
			args []string
			code int
			says string
		}{
			{[]string{"bootstrap", "--colour"}, 2, "--help"},
			{[]string{"run", "--confg", "x"}, 2, "confg"},
			{[]string{"starrt"}, 2, "starrt"},
			{[]string{"remove"}, 2, "NODE"},
			{[]string{"failover", "--trust"}, 2, "--candidate"},
			{[]string{"list", "--output", "xml"}, 2, "xml"},
			{[]string{"bootstrap", "--group", "one"}, 2, "one"},
			{[]string{"run", "--config", "/nonexistent/matriarch.yml"}, 1, "/nonexistent/matriarch.yml"},
		} {
			t.Run(strings.Join(bad.args, " "),
				func(t *testing.T) { wantOneLineError(t, cluster.CLI(t, bad.args...), bad.code, bad.says) })
		}
		host := c.NewNode("host", 0) // The command join also checks the host, so it needs valid ports and directories.
		wantOneLineError(t, host.JoinOnly("", "127.0.0.1:7400"), 2, "token")
		wantOneLineError(t, host.JoinOnly("mt1.rubbish", "127.0.0.1:7400"), 1, "token")
	})

	c.Run("bootstrap", func(t *testing.T) {
		busy := c.NewNode("busy", 0)
		for _, addr := range []string{busy.Peer(), busy.API(), busy.PG()} {
			l := listen(t, addr)
			wantOneLineError(t, busy.BootstrapOnly(), 1, addr, "in use")
			wantNoNodeFiles(t, busy)
			_ = l.Close()
		}
		for _, bad := range []struct {
			what  string
			extra []string
			says  string
		}{
			{"no programs", []string{"--pg-bin", "/nonexistent"}, "/nonexistent"},
			{"an address of another host", []string{"--listen", "192.0.2.1:7400"}, "192.0.2.1"},
			{"a lease too short", []string{"--ttl", "1s"}, "4s"},
			{"a name with blanks", []string{"--name", "a b"}, "a b"},
			{"a state directory below a file", []string{"--state-dir", "/etc/hostname/x"}, "/etc/hostname"},
			{"nothing to adopt", []string{"--adopt"}, "adopt"},
		} {
			t.Run(bad.what, func(t *testing.T) {
				n := c.NewNode("bad-"+strings.ReplaceAll(bad.what, " ", "-"), 0)
				wantOneLineError(t, n.BootstrapOnly(bad.extra...), 1, bad.says)
				wantNoNodeFiles(t, n)
			})
		}
		taken := c.NewNode("data-there", 0)
		initDB(t, taken)
		wantOneLineError(t, taken.BootstrapOnly(), 1, taken.DataDir(), "--adopt")
	})

	c.Run("run", func(t *testing.T) {
		n := c.NewNode("n", 0)
		if r := n.BootstrapOnly(); r.Code != 0 {
			t.Fatal(r.Err)
		}
		good, err := os.ReadFile(n.Config())
		require.NoError(t, err)
		run := func(t *testing.T, config string, says ...string) {
			t.Helper()
			require.NoError(t, os.WriteFile(n.Config(), []byte(config), 0o600))
			wantOneLineError(t, runBriefly(t, c, nil, "run", "--config", n.Config()), 1, says...)
			if left := n.Processes(); len(left) > 0 {
				t.Errorf("left: %v", left)
			}
		}
		t.Run("an unknown key", func(t *testing.T) { run(t, string(good)+"lisen: x\n", "lisen", "listen", n.Config()) })
		t.Run("invalid YAML", func(t *testing.T) { run(t, "{{{", n.Config()) })
		t.Run("a port in use", func(t *testing.T) {
			for _, addr := range []string{n.Peer(), n.API()} {
				l := listen(t, addr)
				run(t, string(good), addr, "in use")
				_ = l.Close()
			}
		})
		t.Run("no programs", func(t *testing.T) {
			withoutDir := regexp.MustCompile(`(?m)^  bin_dir: .*\n`).ReplaceAllString(string(good), "")
			run(t, strings.Replace(withoutDir, "postgresql:\n", "postgresql:\n  bin_dir: /nonexistent\n", 1),
				"/nonexistent")
		})
		if os.Geteuid() == 0 {
			t.Run("without permission", func(t *testing.T) {
				require.NoError(t, os.WriteFile(n.Config(), good, 0o600))
				wantOneLineError(t, runBriefly(t, c, cluster.As(t, "nobody"), "run", "--config", n.Config()), 1,
					n.Config(),
					"permission denied")
			})
			t.Run("another owner of the data directory", func(t *testing.T) {
				initDB(t, n)
				chownTo(t, n.DataDir(), "root")
				run(t, string(good), n.DataDir(), "chown")
				_ = os.RemoveAll(n.DataDir())
			})
			t.Run("a full disk", func(t *testing.T) {
				withFullDisk(t, n, func() { run(t, string(good), filepath.Join(n.Dir, "raft"), "no space left") })
			})
		}
	})
}

func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// runBriefly runs Matriarch and expects it to exit within 20 seconds.
func runBriefly(t *testing.T, c *cluster.Cluster, as *syscall.SysProcAttr, args ...string) cluster.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.Bin, args...)
	var out, errs strings.Builder
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr, cmd.Dir = &out, &errs, as, "/"
	_ = cmd.Run()
	if ctx.Err() != nil {
		t.Errorf("the command did not exit: %s", errs.String())
	}
	return cluster.Result{Code: cmd.ProcessState.ExitCode(), Out: out.String(), Err: lastMessage(errs.String())}
}

// lastMessage returns the program's error with its details and hints, without the log lines before it.
func lastMessage(s string) string { return s[strings.LastIndex(s, "\nmatriarch: ")+1:] }

// lastLine returns the last line of the output, without the log lines before it.
func lastLine(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return lines[len(lines)-1]
}

// withFullDisk calls f while the Raft directory is on a full file system.
func withFullDisk(t *testing.T, n *cluster.Node, f func()) {
	t.Helper()
	raft := filepath.Join(n.Dir, "raft")
	require.NoError(t, os.MkdirAll(raft, 0o700))
	if err := syscall.Mount("tmpfs", raft, "tmpfs", 0, "size=64k,mode=755"); err != nil {
		t.Skipf("cannot mount a file system: %v", err)
	}
	defer func() { _ = syscall.Unmount(raft, syscall.MNT_DETACH) }()
	// The write fills the file system and then fails.
	_ = os.WriteFile(filepath.Join(raft, "filler"), make([]byte, 1<<20), 0o600)
	f()
}
