package settings_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
)

func TestExitReason(t *testing.T) {
	const begin = "2026-01-02 03:04:05.678 UTC [12] LOG:  starting PostgreSQL 15.9 on x86_64\n"
	const killed = "2026-01-02 03:04:06.678 UTC [12] LOG:  " +
		"server process (PID 77) was terminated by signal 9: Killed\n" +
		"2026-01-02 UTC [12] DETAIL:  Failed process was running: SELECT 'secret'\n"
	const killedReason = "server process (PID 77) was terminated by signal 9: Killed " +
		"(perhaps by the OOM killer: see 'dmesg' or 'journalctl -k')"
	const missing = "x [1] FATAL:  could not access file \"pg_cron\": No such file or directory\n"
	for _, tt := range []struct {
		name, log, want string
		exitedWithError bool
	}{
		{"empty", "", "", false},
		{"killed", begin + killed, killedReason, false},
		{"killed in an earlier run", begin + killed + begin, "", false},
		{
			"aborted",
			begin + "x [1] LOG:  checkpointer process (PID 3) was terminated by signal 6: Aborted\n",
			"checkpointer process (PID 3) was terminated by signal 6: Aborted", false,
		},
		{
			"panic",
			begin + "x [1] PANIC:  could not fdatasync file \"000\": Input/output error\n",
			"could not fdatasync file \"000\": Input/output error", false,
		},
		{
			"text from a client",
			begin + "x [1] ERROR:  relation \" was terminated by signal \" does not exist\n", "", false,
		},
		{"the end of a panic", begin + "x [1] PANIC:  No space left\n" + killed, "No space left", false},
		{"the archive command", begin + "x [1] LOG:  archive command was terminated by signal 3: Quit\n", "", false},
		{"a long log", begin + strings.Repeat("x [1] LOG:  checkpoint complete\n", 2000) + killed, killedReason, false},
		{
			"a library is missing", begin + "x [1] LOG:  database system is shut down\n" + missing,
			`could not access file "...": No such file or directory`, true,
		},
		{
			"a client connected too early",
			begin + "x [1] FATAL:  requested timeline 5 is not a child\n" +
				"x [2] FATAL:  the database system is starting up\n",
			"requested timeline 5 is not a child", true,
		},
		{
			"a relative path", begin + `x FATAL:  could not open directory "pg_notify": No such file or directory`,
			`could not open directory "pg_notify": No such file or directory`, true,
		},
		{
			"a path", begin + `x FATAL:  could not load library "/a": /a: bad`,
			`could not load library "/a": /a: bad`, true,
		},
		{
			"a tablespace",
			begin + "x FATAL:  directory \"/mnt/fast disk\" does not exist\nx HINT:  Create this directory.\n" +
				"x CONTEXT:  WAL redo\nx LOG:  shutting down\nx HINT:  Another hint.\n",
			`directory "/mnt/fast disk" does not exist; HINT: Create this directory.`, true,
		},
		{
			"a detail", begin + "x FATAL:  recovery aborted\nx DETAIL:  max_connections = 5 is too low.\n",
			"recovery aborted; DETAIL: max_connections = 5 is too low.", true,
		},
		{
			"a port in use",
			begin + "x LOG:  could not bind IPv4 address \"0.0.0.0\": Address already in use\nx HINT:  Is another?\n" +
				"x WARNING:  could not create listen socket for \"*\"\nx FATAL:  could not create any TCP/IP sockets\n",
			`could not bind IPv4 address "0.0.0.0": Address already in use; could not create any TCP/IP sockets; ` +
				"HINT: Is another?", true,
		},
		{
			"a command", begin + "x FATAL:  command \"/bin/echo secret\" failed\n" +
				"x DETAIL:  The failed archive command was: secret\n", `command "..." failed`, true,
		},
		{
			"a value", begin + `x FATAL:  bad value for parameter "a": "b"c"d"`,
			`bad value for parameter "a": "..."`, true,
		},
		{"FATAL in an earlier run", missing + begin, "", true},
		{"no error exit code", begin + missing, "", false},
	} {
		file := filepath.Join(t.TempDir(), "log")
		require.NoError(t, os.WriteFile(file, []byte(tt.log), 0o600))
		m := pgmanager.Assemble(&host.Host{ServerLogFile: file})
		if got := m.Startup.ExitReason(true); tt.exitedWithError && got != "" {
			t.Errorf("%s: a FATAL message explains the exit of a server that had started: %q", tt.name, got)
		}
		m.Startup.MarkStarting()
		if got := m.Startup.ExitReason(tt.exitedWithError); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
	for format, log := range map[string]string{
		"csvlog": `rest of a statement",,,"x"` + "\n" +
			`2026-01-02 03:04:06.678 UTC,"u","db",77,"[local]",1.4d,1,"SELECT",2026-01-02,3/4,0,ERROR,42601,` +
			`"terminated by ""x""",,,,,,"SELECT` + "\n1\",,,,,,\n" +
			`2026-01-02 03:04:06.678 UTC,,,12,,1.c,9,,2026-01-02,,0,PANIC,58030,` +
			`"could not fdatasync file ""000"": Input/output error",,,,,,,,,"","postmaster",,0` + "\n",
		"jsonlog": `ent":"x"}` + "\n" +
			`{"timestamp":"x","pid":12,"error_severity":"PANIC","state_code":"58030",` +
			`"message":"could not fdatasync file \"000\": Input/output error"}` + "\n",
	} {
		dir := t.TempDir()
		require.NoError(t, errors.Join(
			os.WriteFile(filepath.Join(dir, "a"), []byte(log), 0o600),
			os.WriteFile(filepath.Join(dir, "current_logfiles"), []byte(format+" a\n"), 0o600),
		))
		m := pgmanager.Assemble(&host.Host{DataDir: dir, ServerLogFile: "/nowhere"})
		if got := m.Startup.ExitReason(false); got != `could not fdatasync file "000": Input/output error` {
			t.Errorf("%s: %q", format, got)
		}
	}
	withoutLog := pgmanager.Assemble(&host.Host{ServerLogFile: "/nowhere"})
	if got := withoutLog.Startup.ExitReason(true); got != "" {
		t.Errorf("got %q without a log file", got)
	}
}
