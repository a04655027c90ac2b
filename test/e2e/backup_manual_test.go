package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

// commandBlocks returns the command blocks of the manual's pages on backups, by heading. It skips transcripts, and
// blocks that are marked ini, yaml or text. In a block that starts with a prompt, lines without a prompt are output.
func commandBlocks() (map[string][]string, error) {
	var text []byte
	for _, file := range []string{"guide/backup.md", "guide/restore.md", "reference/backup.md"} {
		page, err := os.ReadFile("../../docs/" + file)
		if err != nil {
			return nil, err
		}
		text = append(text, page...)
	}
	blocks, heading := map[string][]string{}, ""
	for i, part := range strings.Split(string(text), "```") {
		if i%2 == 0 {
			for line := range strings.Lines(part) {
				if strings.HasPrefix(line, "#") {
					heading = strings.Trim(line, "# \n")
				}
			}
			continue
		}
		kind, body, _ := strings.Cut(part, "\n")
		if kind == "console" || kind == "ini" || kind == "yaml" || kind == "text" {
			continue
		}
		var script strings.Builder
		for line := range strings.Lines(body) {
			command, prompt := strings.CutPrefix(strings.TrimLeft(line, " "), "$ ")
			if prompt || !strings.HasPrefix(strings.TrimSpace(body), "$ ") {
				script.WriteString(command)
			}
		}
		blocks[heading] = append(blocks[heading], script.String())
	}
	return blocks, nil
}

// section has the command blocks under one heading that have not run yet.
type section struct {
	t      *testing.T
	blocks []string
}

// manual opens a section of the pages on backups. The test fails unless it runs all of its blocks.
func manual(t *testing.T, heading string) *section {
	t.Helper()
	blocks, err := commandBlocks()
	require.NoError(t, err)
	s := &section{t, blocks[heading]}
	t.Cleanup(func() {
		if len(s.blocks) == 0 {
			followedBackupSections.Store(heading, true)
		} else if !t.Failed() && !t.Skipped() {
			t.Errorf("the manual, %q: these commands were not run:\n%s", heading, strings.Join(s.blocks, "\n"))
		}
	})
	return s
}

// run runs the next block with try, and fails the test if a command fails.
func (s *section) run(n *cluster.Node, replace ...string) string {
	s.t.Helper()
	out, err := s.try(n, replace...)
	require.NoError(s.t, err, "commands of the manual: %s", out)
	return out
}

// try runs the next block in a shell on a node, and stops at the first command that fails. The replace arguments are
// pairs of a text in the document and its value in this test.
func (s *section) try(n *cluster.Node, replace ...string) (string, error) {
	s.t.Helper()
	if len(s.blocks) == 0 {
		s.t.Fatal("the manual has no further commands in this section")
	}
	as := ""
	if os.Getuid() == 0 {
		as = "runuser -u postgres -- "
	}
	script := strings.NewReplacer(append(replace, "sudo -u postgres ", as)...).Replace(s.blocks[0])
	s.blocks = s.blocks[1:]
	bin := s.t.TempDir()
	require.NoError(s.t, os.Symlink(cluster.Program(s.t), filepath.Join(bin, "matriarch")))
	cmd := exec.CommandContext(s.t.Context(), "sh", "-euc", script) //nolint:gosec // the manual's commands
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "MATRIARCH_CONFIG="+n.Config(), "PATH="+bin+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}
