package transcript

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

// Hosts runs commands on the nodes of test clusters, and translates between the guide's paths and addresses and the
// real ones. In the guide, the nodes of the first cluster have the addresses from 10.0.0.11 on, in order of creation.
// Those of the second cluster start at 10.0.1.11.
type Hosts struct {
	// Simulated has the commands that a function replaces. It starts with those of systemctl. A test may change it.
	Simulated map[string]func(*cluster.Node)
	// Flags returns the options that are added to a subcommand of matriarch on a node, and that would be the defaults
	// on a real host. It starts with those of bootstrap and join. A test may change it.
	Flags map[string]func(*cluster.Node) []string
	// Paths returns further pairs of a path in the guide and its real value on a node. It may be nil.
	Paths func(*cluster.Node) []string

	clusters []*cluster.Cluster
	dir      string   // the guide's /var/tmp
	aliases  []string // pairs of a text in the guide and its real value
	token    string   // the last token that a command has printed
}

// NewHosts returns the hosts of the clusters, including the nodes that are added later. A command for a host that is
// not a node runs without a configuration file.
func NewHosts(clusters ...*cluster.Cluster) *Hosts {
	h := &Hosts{clusters: clusters, dir: filepath.Join(clusters[0].Dir, "var-tmp")}
	require.NoError(h.t(), os.MkdirAll(h.dir, 0o755))
	require.NoError(h.t(), os.Chmod(h.dir, os.ModeSticky|0o777))
	start := func(n *cluster.Node) {
		n.Start()
		c, _ := h.findNode(n.Name)
		c.WaitHealthy()
	}
	h.Simulated = map[string]func(*cluster.Node){
		"systemctl enable --now matriarch": start,
		"systemctl start matriarch":        start,
		"systemctl stop matriarch":         (*cluster.Node).Interrupt,
		"systemctl restart matriarch": func(n *cluster.Node) {
			n.Stop()
			start(n)
		},
	}
	h.Flags = map[string]func(*cluster.Node) []string{
		"bootstrap": (*cluster.Node).HostFlags,
		"join":      (*cluster.Node).HostFlags,
	}
	return h
}

// Alias declares that a path or an address of the guide has another value in this test. It overrides the defaults.
func (h *Hosts) Alias(inGuide, actual string) { h.aliases = append(h.aliases, inGuide, actual) }

func (h *Hosts) t() *testing.T { return h.clusters[0].T }

// findNode returns the newest node with the name, and its cluster. Both are nil if there is no such node.
func (h *Hosts) findNode(name string) (*cluster.Cluster, *cluster.Node) {
	for _, c := range h.clusters {
		for _, n := range slices.Backward(c.Nodes) {
			if n.Name == name {
				return c, n
			}
		}
	}
	return nil, nil
}

// listAliases returns pairs of a text in the guide and its real value. The first pair that matches applies, so the
// paths of the local node precede those of the others, and the tenth address precedes the first.
func (h *Hosts) listAliases(local *cluster.Node) []string {
	paths := func(n *cluster.Node) []string {
		var further []string
		if h.Paths != nil {
			further = h.Paths(n)
		}
		return append(further, "/etc/matriarch/matriarch.yml", n.Config(), "/var/lib/matriarch", n.Dir)
	}
	pairs := append(slices.Clone(h.aliases), "/var/tmp/", h.dir+"/")
	if local != nil {
		pairs = append(pairs, paths(local)...)
	}
	for site, c := range h.clusters {
		for i, n := range slices.Backward(c.Nodes) {
			address := fmt.Sprintf("10.0.%d.%d", site, 11+i)
			pairs = append(pairs, address+":5432", n.PG(), address, n.IP)
			pairs = append(pairs, paths(n)...)
		}
	}
	return pairs
}

// installWrapper writes the script that stands for matriarch on a host, and returns its directory.
func (h *Hosts) installWrapper(host string, n *cluster.Node) string {
	program := h.clusters[0].Bin
	var script strings.Builder
	script.WriteString("#!/bin/sh\n")
	if n != nil {
		fmt.Fprintf(&script, "export MATRIARCH_CONFIG=%s\n", n.Config())
		for subcommand, flags := range h.Flags {
			fmt.Fprintf(&script, "case \"$* \" in '%s '*) exec %s \"$@\" '%s';; esac\n",
				subcommand, program, strings.Join(flags(n), "' '"))
		}
	}
	fmt.Fprintf(&script, "exec %s \"$@\"\n", program)
	dir := filepath.Join(h.clusters[0].Dir, "bin-"+host)
	require.NoError(h.t(), os.MkdirAll(dir, 0o755))
	//nolint:gosec // The script must be executable.
	require.NoError(h.t(), os.WriteFile(filepath.Join(dir, "matriarch"), []byte(script.String()), 0o755))
	return dir
}

var tokenPattern = regexp.MustCompile(`mt1\.\S+`)

// run runs a command of the guide, and returns its output with the guide's paths and addresses. It types Ctrl-C
// as soon as the output matches interruptAt, which may be nil.
func (h *Hosts) run(host, command string, interruptAt *regexp.Regexp) (string, error) {
	_, n := h.findNode(host)
	if simulate := h.Simulated[command]; simulate != nil {
		simulate(n)
		return "", nil
	}
	aliases := h.listAliases(n)
	script := tokenPattern.ReplaceAllLiteralString(strings.NewReplacer(aliases...).Replace(command), h.token)
	line := []string{"sh", "-c", script}
	if isRecording() && os.Geteuid() == 0 { // The history names the host on which a command ran.
		line = []string{"unshare", "--uts", "sh", "-c", "hostname " + host + "\n" + script}
	}
	cmd := exec.CommandContext(h.t().Context(), line[0], line[1:]...)
	if n != nil {
		cmd = n.CommandOnHost(line...)
	}
	path := []string{h.installWrapper(host, n), filepath.Dir(pgtest.Tools(h.t()).Path("psql")), os.Getenv("PATH")}
	cmd.Env = append(os.Environ(), "TZ=UTC", "TERM=dumb", "PSQL_PAGER=cat", "PATH="+strings.Join(path, ":"))
	output, err := runOnTerminal(cmd, interruptAt)
	if token := tokenPattern.FindString(output); token != "" {
		h.token = token
	}
	return withSystemd.Replace(applyAliases(tokenPattern.ReplaceAllString(output, "mt1..."), aliases)), err
}

// withSystemd gives bootstrap and join the advice that they print on the guide's hosts, which have the package's unit.
// The test's hosts only simulate systemd.
var withSystemd = strings.NewReplacer(
	"start it with  matriarch run --config /etc/matriarch/matriarch.yml",
	"start it with  systemctl enable --now matriarch")

// applyAliases replaces real values with the guide's. In a table, it pads them so that the columns stay aligned.
func applyAliases(output string, aliases []string) string {
	var pairs []string
	for alias := range slices.Chunk(aliases, 2) {
		inGuide, actual := alias[0], alias[1]
		padded := fmt.Sprintf("%-*s", len(actual), inGuide)
		pairs = append(pairs, actual+"  ", padded+"  ", actual+" |", padded+" |", actual, inGuide)
	}
	return strings.NewReplacer(pairs...).Replace(output)
}

var confirmationPrompt = regexp.MustCompile(`Type "(.*)" to confirm: $`)

// runOnTerminal returns what a command shows on a terminal of 80 columns. It confirms what the command asks for.
func runOnTerminal(cmd *exec.Cmd, interruptAt *regexp.Regexp) (string, error) {
	terminal, slave, err := harness.OpenTerminal(80, 50)
	if err != nil {
		return "", err
	}
	defer terminal.Close()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = slave, slave, slave
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := errors.Join(cmd.Start(), slave.Close()); err != nil {
		return "", err
	}
	var output []byte
	buffer := make([]byte, 4096)
	for {
		count, err := terminal.Read(buffer)
		if err != nil { // Reading a closed terminal ends with EIO.
			return string(bytes.ReplaceAll(output, []byte("\r\n"), []byte("\n"))), cmd.Wait()
		}
		output = append(output, buffer[:count]...)
		if prompt := confirmationPrompt.FindSubmatch(output); prompt != nil {
			fmt.Fprintf(terminal, "%s\n", prompt[1])
		}
		if interruptAt != nil && interruptAt.Match(output) {
			fmt.Fprint(terminal, "\x03")
			interruptAt = nil
		}
	}
}
