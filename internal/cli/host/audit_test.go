package host

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
)

// captureSyslog runs a command line, and returns the messages that it has sent to syslog.
func captureSyslog(t *testing.T, args ...string) (messages []string) {
	t.Helper()
	socket := &net.UnixAddr{Name: filepath.Join(t.TempDir(), "log"), Net: "unixgram"}
	syslog, err := net.ListenUnixgram(socket.Net, socket)
	require.NoError(t, err)
	defer syslog.Close()
	f := clitest.NewFactory(clitest.NewFake(), "", io.Discard, io.Discard)
	f.SyslogSocket = socket.Name
	clitest.Run(t.Context(), f, append([]string{"matriarch"}, args...))
	_, err = syslog.WriteToUnix([]byte("end"), socket)
	require.NoError(t, err)
	for buffer := make([]byte, 4096); ; {
		n, err := syslog.Read(buffer)
		require.NoError(t, err)
		if string(buffer[:n]) == "end" {
			return messages
		}
		messages = append(messages, string(buffer[:n]))
	}
}

func TestCommandsWithoutAgentAreAudited(t *testing.T) {
	file := clitest.NodeConfig(t)
	agentLog := filepath.Join(filepath.Dir(file), "state", "agent.log")
	require.NoError(t, os.WriteFile(agentLog, nil, 0o600))
	t.Setenv("SUDO_USER", "anna")
	user := `"user":"account ` + cmdutil.Operator().Name + ` for anna"`
	for action, args := range map[string][]string{
		"recover":          {"recover"},
		"reset-raft":       {"reset-raft"},
		"snapshot restore": {"snapshot", "restore", "missing"},
		"join":             {"join", "10.0.0.1:7400", "--token", "s3cr3t"},
	} {
		messages := captureSyslog(t, append([]string{"--config", file}, args...)...)
		require.Len(t, messages, 2, action)
		for i, result := range []string{"started", "failed"} {
			require.Regexp(t, `^<37>matriarch\[\d+\]: {.*"level":"audit".*`+user+`.*"matriarch `+action+`".*`+result,
				messages[i])
		}
		inFile, err := os.ReadFile(agentLog)
		require.NoError(t, err)
		require.Regexp(t, `level=audit .*action="matriarch `+action+`" .*result=failed`, string(inFile))
		require.NotContains(t, string(inFile)+strings.Join(messages, ""), "s3cr3t")
	}
	require.Empty(t, captureSyslog(t, "--config", file, "recover", "--dry-run"))
	require.Empty(t, captureSyslog(t, "--config", file, "snapshot", "inspect", "missing"))
}
