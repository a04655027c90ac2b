package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/host"
	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

// TestFirstDay runs the commands of docs/guide/first-day.md, and compares their output with the document. With
// MATRIARCH_WRITE_DOC=1, it writes the output into the document instead.
func TestFirstDay(t *testing.T) {
	t.Parallel()
	const doc = "../../docs/guide/first-day.md"
	text, err := os.ReadFile(doc)
	require.NoError(t, err)
	c := cluster.New(t)
	c.UsesDefaultProxy = true
	c.Bootstrap("db1", "--no-citus")
	c.Join(0, "db2", "db3")
	c.WaitHealthy()
	day := &walkthrough{t: t, c: c, dir: t.TempDir()}
	for _, n := range c.Nodes {
		day.installWrapper(n)
	}
	var out strings.Builder
	for line := range strings.Lines(string(text)) {
		host, command, ok := strings.Cut(strings.TrimSpace(line), "$ ")
		if !ok || !strings.HasPrefix(host, "db") {
			if !day.collectExpected(line) {
				out.WriteString(line)
			}
			continue
		}
		day.compare()
		out.WriteString(line)
		out.WriteString(day.run(c.Named(host), command))
	}
	if os.Getenv("MATRIARCH_WRITE_DOC") != "" {
		require.NoError(t, os.WriteFile(doc, []byte(out.String()), 0o644))
	}
}

// walkthrough runs the commands of the document on the hosts of a cluster.
type walkthrough struct {
	t     *testing.T
	c     *cluster.Cluster
	dir   string // contains a wrapper script for each host
	token string

	command string
	got     string   // the output of the last command, with the document's paths and addresses
	want    []string // the output that the document shows
	open    bool     // whether the next lines of the document are that command's output
}

// installWrapper creates a matriarch script for the node. The script supplies the options that would be the defaults on
// a real host.
func (d *walkthrough) installWrapper(n *cluster.Node) {
	bin := filepath.Join(d.dir, n.Name)
	program, flags := cluster.Program(d.t), `'`+strings.Join(n.HostFlags(), `' '`)+`'`
	script := fmt.Sprintf(`#!/bin/sh
export MATRIARCH_CONFIG=%s
[ "$1" = join ] && exec %s "$@" %s
exec %s "$@"
`, n.Config(), program, flags, program)
	if err := os.MkdirAll(bin, 0o755); err != nil { //nolint:gosec // no secrets
		d.t.Fatal(err)
	}
	//nolint:gosec // The script must be executable.
	require.NoError(d.t, os.WriteFile(filepath.Join(bin, "matriarch"), []byte(script), 0o755))
}

// replacements returns pairs of a path or address in the document and its value in this test.
func (d *walkthrough) replacements(n *cluster.Node) []string {
	out := []string{
		"/etc/matriarch/matriarch.yml", n.Config(),
		"/var/lib/matriarch", n.Dir,
		"/var/tmp/", d.dir + "/",
	}
	for i, o := range d.c.Nodes {
		out = append(out, fmt.Sprintf("10.0.0.1%d:5432", i+1), o.PG(), fmt.Sprintf("10.0.0.1%d", i+1), o.IP)
	}
	return out
}

var tokenPattern = regexp.MustCompile(`mt1\.\S+`)

// run runs a command of the document and returns its output.
func (d *walkthrough) run(n *cluster.Node, command string) string {
	d.t.Helper()
	d.command, d.got, d.want, d.open = command, "", nil, true
	switch command { // The test simulates systemd.
	case "systemctl restart matriarch":
		n.Stop()
		n.Start()
		d.c.WaitHealthy()
		return ""
	case "systemctl enable --now matriarch":
		n.Start()
		d.c.WaitHealthy()
		return ""
	}
	names := d.replacements(n)
	if strings.HasPrefix(command, "mv ") {
		n.WaitExit()
	}
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(d.t, err)
	script := tokenPattern.ReplaceAllString(strings.NewReplacer(names...).Replace(command), d.token)
	cmd := exec.CommandContext(d.t.Context(), "sh", "-c", script)
	cmd.Env = append(os.Environ(), "TZ=UTC", "TERM=dumb", "PSQL_PAGER=cat",
		"PATH="+filepath.Join(d.dir, n.Name)+":"+filepath.Dir(tools.Path("psql"))+":"+os.Getenv("PATH"))
	out, err := onTerminal(cmd)
	if err != nil {
		d.t.Fatalf("%s$ %s: %v\n%s", n.Name, command, err, out)
	}
	if found := tokenPattern.Find(out); found != nil {
		d.token = string(found)
	}
	for i := 0; i < len(names); i += 2 {
		names[i], names[i+1] = names[i+1], names[i]
	}
	d.got = strings.NewReplacer(names...).Replace(tokenPattern.ReplaceAllString(string(out), "mt1..."))
	return d.got
}

// onTerminal returns what a command shows on a terminal of 80 columns.
func onTerminal(cmd *exec.Cmd) ([]byte, error) {
	f, slave, err := harness.OpenTerminal(80, 50)
	if err == nil {
		cmd.Stdin, cmd.Stdout, cmd.Stderr = slave, slave, slave
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
		err = errors.Join(cmd.Start(), slave.Close())
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	out, _ := io.ReadAll(f) // Reading a closed terminal ends with EIO.
	return bytes.ReplaceAll(out, []byte("\r\n"), []byte("\n")), cmd.Wait()
}

// collectExpected reports whether a line of the document is output of the last command, and records the line if so.
func (d *walkthrough) collectExpected(line string) bool {
	if strings.HasPrefix(line, "```") {
		d.compare()
		return false
	}
	if d.open {
		d.want = append(d.want, line)
	}
	return d.open
}

// Numbers, IDs, times and the name of the user differ between runs.
var (
	variableText = regexp.MustCompile(
		`[0-9a-f]{8}(-[0-9a-f-]{27})?\b|[\w-]+@[\w.-]+|\d[\d.:/A-FTZ-]*( ?([kMG]B|B|ms|s)\b)?`)
	tableDrawing = regexp.MustCompile(`[-+|\s]+`)
)

func normalizeOutput(text string) string {
	return tableDrawing.ReplaceAllString(variableText.ReplaceAllString(text, "#"), " ")
}

func (d *walkthrough) compare() {
	d.t.Helper()
	if !d.open {
		return
	}
	d.open = false
	got := normalizeOutput(d.got)
	for _, l := range d.want {
		if strings.HasPrefix(l, "  Last  ") { // The age and the event depend on the speed of the machine.
			continue
		}
		l = strings.TrimSpace(normalizeOutput(l))
		if !strings.Contains(got, l) &&
			os.Getenv("MATRIARCH_WRITE_DOC") == "" {
			d.t.Errorf("%s: the document has %q, but the output is:\n%s", d.command, l, d.got)
		}
	}
}
