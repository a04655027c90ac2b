package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/host"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// guardianOf is the environment variable that turns a copy of the test binary into the guardian of a directory.
const guardianOf = "MATRIARCH_TEST_GUARDIAN"

// root is the temporary directory of this test binary. It contains the built binaries and a directory for each cluster.
var root string

// Main creates the root directory, starts the guardian and runs the tests. Call it from TestMain.
func Main(m *testing.M) int {
	if dir := os.Getenv(guardianOf); dir != "" {
		guard(dir)
		return 0
	}
	full.SkipInPlainRun("whole clusters")
	if testing.Short() {
		return m.Run()
	}
	if _, err := host.FindTools(pgtest.Bin()); err != nil {
		fmt.Fprintf(os.Stderr, "these tests need PostgreSQL; `make deps` installs it: %v\n", err)
		return 1
	}
	var err error
	root, err = os.MkdirTemp("/tmp", "matriarch-e2e-")
	if err == nil {
		err = os.Chmod(root, 0o755) //nolint:gosec // PostgreSQL's account must traverse it.
	}
	var release func()
	if err == nil {
		release, err = startGuardian(root)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		return 1
	}
	code := m.Run()
	release()
	return code
}

// startGuardian starts a process that kills all processes below dir as soon as this process exits for any reason.
func startGuardian(dir string) (release func(), err error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	cmd := exec.Command(exe)
	cmd.Env = append(os.Environ(), guardianOf+"="+dir)
	cmd.Stdin, cmd.Dir = r, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the guardian: %w", err)
	}
	return func() { _ = w.Close(); _ = cmd.Wait() }, nil
}

func guard(dir string) {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	_, _ = io.Copy(io.Discard, os.Stdin)
	_ = killBelow(dir)
	if os.Getenv("MATRIARCH_KEEP") == "" {
		_ = os.RemoveAll(dir)
	}
}

// builds has a *build for each version. A slow build does not hold up the tests that need another version.
var builds sync.Map

type build struct {
	sync.Mutex
	isDone bool
}

// Program returns the path of the Matriarch binary under test. It builds the binary on first use.
func Program(t testing.TB) string {
	t.Helper()
	if bin := os.Getenv("MATRIARCH_BIN"); bin != "" {
		return bin
	}
	return Build(t, Version(t))
}

// Version returns the version of the binary under test. It is that of the release, which the guide's transcripts show.
func Version(t testing.TB) string {
	t.Helper()
	chart, err := os.ReadFile(filepath.Join(SourceDir(t), "deploy", "helm", "matriarch", "Chart.yaml"))
	require.NoError(t, err)
	_, rest, _ := strings.Cut(string(chart), "\nappVersion: ")
	version, _, _ := strings.Cut(rest, "\n")
	require.NotEmpty(t, version, "Chart.yaml has no appVersion")
	return version
}

var findGoMod = sync.OnceValues(exec.Command("go", "env", "GOMOD").Output)

// SourceDir returns the root of the checkout.
func SourceDir(t testing.TB) string {
	t.Helper()
	goMod, err := findGoMod()
	require.NoError(t, err, "find the sources")
	return filepath.Dir(string(goMod))
}

// Build builds Matriarch with the given version number, and returns the path of the binary.
func Build(t testing.TB, version string, flags ...string) string {
	t.Helper()
	entry, _ := builds.LoadOrStore(version, &build{})
	b, path := entry.(*build), filepath.Join(root, "matriarch-"+version)
	b.Lock()
	defer b.Unlock()
	if b.isDone {
		return path
	}
	flags = append(flags, "-buildvcs=false", "-o", path,
		"-ldflags=-s -w -X matriarch/internal/util/version.Number="+version)
	cmd := exec.Command("go", slices.Concat([]string{"build"}, flags, []string{"matriarch/cmd/matriarch"})...)
	runCompiler(t, cmd)
	b.isDone = true
	return path
}

// runCompiler runs a build in a session of its own, so that it does not use up the tests' share of the CPU.
func runCompiler(t testing.TB, cmd *exec.Cmd) {
	t.Helper()
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), "CGO_ENABLED=0"), &syscall.SysProcAttr{Setsid: true}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "build the program: %s", out)
}

// Result is the exit code and the output of a command.
type Result struct {
	Code int
	Out  string // standard output
	Err  string // standard error
}

// CLI runs a Matriarch command and waits for it to exit.
func CLI(t testing.TB, args ...string) Result {
	t.Helper()
	return cli(t, nil, Program(t), "", args...)
}

// Laptop returns a function that runs commands as on a machine that is not a node, with the given home directory.
func Laptop(t testing.TB, home string) func(args ...string) Result {
	return func(args ...string) Result {
		t.Helper()
		return cli(t, []string{"env", "-u", "XDG_CONFIG_HOME", "HOME=" + home}, Program(t), "", args...)
	}
}

// restrictedShellArgs returns shell arguments that execute the binary with the umask of the systemd unit, which
// hardened hosts use everywhere. If service is true, the process also loses the privileges that the unit denies.
func restrictedShellArgs(service bool, bin string, args ...string) []string {
	script := `umask 077; exec "$0" "$@"`
	if service && os.Geteuid() == 0 {
		script = `umask 077; exec setpriv --no-new-privs ` +
			`--bounding-set -dac_override,-dac_read_search,-fowner "$0" "$@"`
	}
	return append([]string{"-c", script, bin}, args...)
}

func (n *Node) cli(stdin string, args ...string) Result {
	n.c.T.Helper()
	n.c.watchdog.reset()
	return cli(n.c.T, n.commandPrefix(), n.bin, stdin, args...)
}

func cli(t testing.TB, enter []string, bin, stdin string, args ...string) Result {
	t.Helper()
	line := slices.Concat(enter, []string{"/bin/sh"}, restrictedShellArgs(false, bin, args...))
	ctx, cancel := context.WithTimeout(t.Context(), hangLimit-time.Minute) // This error is clearer than the watchdog's.
	defer cancel()
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // The command does not use up the tests' share of the CPU.
	cmd.WaitDelay = waitLimit                            // A child of the command may keep its output open.
	var out, errs strings.Builder
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		t.Fatalf("%s does not end\n%s%s", strings.Join(args, " "), &out, &errs)
	}
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("run %s %s: %v", bin, strings.Join(args, " "), err)
	}
	return Result{Code: cmd.ProcessState.ExitCode(), Out: out.String(), Err: errs.String()}
}

// BuildNextProtocol builds the program as if a later release had raised fsm.Protocol.
func BuildNextProtocol(t testing.TB, version string) string {
	t.Helper()
	original := filepath.Join(SourceDir(t), "fsm", "protocol.go")
	changed, overlay := filepath.Join(t.TempDir(), "protocol.go"), filepath.Join(t.TempDir(), "overlay.json")
	source, err := os.ReadFile(original)
	source = bytes.Replace(source, []byte("const Protocol = "), []byte("const Protocol = 1 + "), 1)
	err = errors.Join(err, os.WriteFile(changed, source, 0o600),
		os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, original, changed), 0o600))
	require.NoError(t, err)
	return Build(t, version, "-overlay", overlay)
}

// BuildRelease builds the commit of an earlier release. It skips the test in a checkout without that commit.
func BuildRelease(t testing.TB, version, commit string) string {
	t.Helper()
	if err := exec.Command("git", "cat-file", "-e", commit).Run(); err != nil {
		t.Skipf("needs the commit %s: %v", commit, err)
	}
	// The sources always have the same path, because Go's build cache depends on it. -trimpath would avoid that, but
	// would compile the standard library and all dependencies once more.
	const script = `cd "$(git rev-parse --show-toplevel)" && dir=".cache/release-$1-$(id -u)" && mkdir -p "$dir" &&
		git archive "$1" | tar -xC "$dir" && cd "$dir" &&
		go build -buildvcs=false -o "$2" -ldflags "-s -w -X matriarch/internal/util/version.Number=$3" ./cmd/matriarch`
	path := filepath.Join(root, "matriarch-"+commit) // Until the next release, Program has the same version.
	runCompiler(t, exec.Command("sh", "-c", script, "-", commit, path, version))
	return path
}
