// Package clitest provides a fake cluster for the tests of the CLI, and functions that run commands against it.
package clitest

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/local/statedir"
	"matriarch/test/harness"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// NodeConfig writes a node's configuration file and CA certificate, and returns the file's path.
func NodeConfig(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	cfg := config.Default()
	cfg.Node.ID, cfg.Node.Name = "0ccccccc-0000-4000-8000-000000000001", "coord-2"
	cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen = "10.0.0.2:7400", "10.0.0.2:8008", "10.0.0.2:5432"
	cfg.StateDir = filepath.Join(dir, "state")
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	require.NoError(t, statedir.Dir(cfg.StateDir).SaveMaterial(statedir.Material{CA: ca.CertPEM()}))
	file := filepath.Join(dir, "matriarch.yml")
	require.NoError(t, cfg.Save(file))
	return file
}

// Result is the exit code and the output of a command line.
type Result struct {
	Code     int
	Out, Err string
}

// Golden compares got with the file testdata/NAME.golden, which the flag -update rewrites.
func Golden(t *testing.T, name, got string) {
	t.Helper()
	file := filepath.Join("testdata", name+".golden")
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s (go test -update rewrites it): %s", file, diff)
	}
}

// WantPhrases fails the test unless text contains each phrase, however the lines are wrapped.
func WantPhrases(t *testing.T, text string, phrases ...string) {
	t.Helper()
	for _, p := range phrases {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), p) {
			t.Errorf("%q is missing in:\n%s", p, text)
		}
	}
}

// OpenPty opens a pseudo-terminal of the given width. The terminal is closed when the test ends.
func OpenPty(t *testing.T, width int) (master, slave *os.File) {
	t.Helper()
	master, slave, err := harness.OpenTerminal(uint16(width), 24)
	require.NoError(t, err)
	t.Cleanup(func() { master.Close(); slave.Close() })
	return master, slave
}

// WantFits fails the test unless every line of out is printable ASCII and at most width columns wide.
func WantFits(t *testing.T, what, out string, width int) {
	t.Helper()
	for line := range strings.SplitSeq(out, "\n") {
		if len(line) > width || strings.ContainsFunc(line, func(r rune) bool { return r < ' ' || r > '~' }) {
			t.Errorf("%s: not %d columns of ASCII: %q", what, width, line)
		}
	}
}

// OtherUID is the id of an account that is not root.
const OtherUID = 4711

// SkipUnlessRoot skips a test of the protections that only root needs.
func SkipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("this test must run as root")
	}
}

// Run holds the function cli.Run. This package cannot import package cli, because that would create an import cycle in
// the tests of the command packages.
var Run func(context.Context, *cmdutil.Factory, []string) int

// Setup sets Run, and sets a local time zone that differs from the nodes' zone. Each package's TestMain must call it.
func Setup(run func(context.Context, *cmdutil.Factory, []string) int) {
	Run, time.Local = run, time.FixedZone("CET", 3600)
}

// NewFactory returns a factory with a fixed clock that connects to cl, both as a node and as a user.
func NewFactory(cl cmdutil.Client, typed string, out, errOut io.Writer) *cmdutil.Factory {
	f := cmdutil.NewFactory(strings.NewReader(typed), out, errOut)
	f.Now = viewtest.Now.Local
	f.SyslogSocket = ""
	f.OpenAsNode = func(config.Config) (cmdutil.Client, error) { return cl, nil }
	f.OpenAsUser = func(*cmdutil.UserContext) (cmdutil.Client, error) { return cl, nil }
	f.GatherFacts = func(context.Context, doctor.Request) doctor.Facts { return doctor.Facts{} }
	return f
}

// Capture runs a command line against cl, and returns its output. The argument typed is the operator's input. The
// adjust functions may change the factory before the command runs.
func Capture(t *testing.T, cl cmdutil.Client, typed string, args []string, adjust ...func(*cmdutil.Factory)) Result {
	t.Helper()
	var out, errOut bytes.Buffer
	f := NewFactory(cl, typed, &out, &errOut)
	for _, change := range adjust {
		change(f)
	}
	code := Run(t.Context(), f, append([]string{"matriarch"}, args...))
	return Result{code, out.String(), errOut.String()}
}

// Invoke runs a command line on a node of the fake cluster, with typed as the operator's input.
func Invoke(t *testing.T, fake *Fake, typed string, args ...string) Result {
	t.Helper()
	t.Setenv("MATRIARCH_CONFIG", NodeConfig(t))
	return Capture(t, fake, typed, args, func(f *cmdutil.Factory) {
		f.OpenAsUser = func(u *cmdutil.UserContext) (cmdutil.Client, error) {
			fmt.Fprintln(f.Err, "asked as", u.User)
			return userFake{fake}, nil
		}
	})
}

// RunReal runs a command line without any fake, and returns the exit code.
func RunReal(ctx context.Context, args []string, in io.Reader, out, errOut io.Writer) int {
	return Run(ctx, cmdutil.NewFactory(in, out, errOut), args)
}
