package cli

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/test/harness/clitest"
)

// configWithPeers returns the configuration file of a node that knows other nodes.
func configWithPeers(t *testing.T) string {
	t.Helper()
	file := clitest.NodeConfig(t)
	cfg, err := statedir.LoadConfig(file)
	if err == nil {
		peers := []statedir.Peer{{Name: "w", Group: 2}, {Name: "b"}, {Name: "a"}, {Name: "third", Group: fsm.NoGroup}}
		err = statedir.Dir(cfg.StateDir).SavePeers(peers)
	}
	require.NoError(t, err)
	return file
}

func TestCompletionCandidates(t *testing.T) {
	file := configWithPeers(t)
	for typed, want := range map[string]string{
		"l":                         "leave list login logs",
		"st":                        "status", // stop is hidden
		"token ":                    "list create revoke",
		"config set --o":            "--output",
		"topology --":               "--color --config --context --group --help --output",
		"list -o ":                  "table json yaml",
		"list --color n":            "never",
		"-o json li":                "list",
		"--config list conf":        "config", // The word after --config is its value, not a command.
		"config show --output=":     "",
		"config nothing --wat":      "",
		"list ":                     "",
		"snapshot save x":           ":files",
		"list --config ":            ":files",
		"status ":                   "a b third w",
		"reinit a --from t":         "third",
		"list --group ":             "0 2",
		"citus drain ":              "0 2",
		"status --config /none ":    "",
		"--context other status ":   "",
		"status --context = other ": "",
		"remove --yes -- coord-2 x": "", // urfave/cli alone would run the command.
	} {
		fake := clitest.NewFake()
		args := slices.Concat([]string{"--config", file}, strings.Split(typed, " "), []string{completionFlag})
		got := clitest.Invoke(t, fake, "", args...)
		var candidates []string
		for line := range strings.Lines(got.Out) {
			candidates = append(candidates, strings.Fields(line)[0])
		}
		require.Equal(t, want, strings.Join(candidates, " "), typed)
		require.Zero(t, got.Code, "%q: %+v", typed, got)
		require.Empty(t, got.Err, typed)
		require.LessOrEqual(t, fake.ClusterCalls, 0, typed)
	}
}

// asProgram is the environment variable that makes the test binary behave as the matriarch program.
const asProgram = "MATRIARCH_TEST_AS_PROGRAM"

func TestShellsComplete(t *testing.T) {
	dir := t.TempDir()
	self, err := os.Executable()
	if err == nil {
		err = errors.Join(os.Symlink(self, filepath.Join(dir, "matriarch")),
			os.WriteFile(filepath.Join(dir, "x.snap"), nil, 0o600))
	}
	require.NoError(t, err)
	env := append(os.Environ(), asProgram+"=1", "PATH="+dir+":"+os.Getenv("PATH"), "HOME="+dir,
		"MATRIARCH_CONFIG="+configWithPeers(t))
	for shell, around := range map[string][2]string{
		"bash": {
			"",
			`COMP_WORDS=(matriarch WORDS); COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _matriarch; echo "${COMPREPLY[@]}"`,
		},
		"zsh": {
			"compdef() { :; }; _files() { echo x*; }; _describe() { echo ${${(P)2}%%:*}; }\n",
			`words=(matriarch WORDS); CURRENT=$#words; _matriarch`,
		},
		"fish": {"", `complete -C 'matriarch LINE' | cut -f1`},
	} {
		t.Run(shell, func(t *testing.T) {
			if _, err := exec.LookPath(shell); err != nil {
				t.Skip("the shell is not installed")
			}
			script := around[0] + clitest.Invoke(t, nil, "", "completion", shell).Out + around[1]
			for line, want := range map[string]string{
				"tok": "token", "status ": "a b third w", "list --group ": "0 2", "list --wa": "--watch", "list ": "",
				"snapshot inspect x": "x.snap",
			} {
				words := "'" + strings.ReplaceAll(line, " ", "' '") + "'"
				replacer := strings.NewReplacer("matriarch WORDS", "matriarch "+words, "matriarch LINE",
					"matriarch "+line)
				cmd := exec.CommandContext(t.Context(), shell, "-c", replacer.Replace(script))
				cmd.Dir, cmd.Env = dir, env
				out, err := cmd.CombinedOutput()
				require.NoError(t, err, line)
				require.Equal(t, want, strings.Join(strings.Fields(string(out)), " "), line)
			}
		})
	}
	if got := clitest.Invoke(t, nil, "", "completion", "tcsh"); got.Code != 2 {
		t.Errorf("an unknown shell: %+v", got)
	}
}
