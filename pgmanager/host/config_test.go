package host_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestConfigRefusals(t *testing.T) {
	if _, err := host.FindTools(""); err != nil {
		t.Skipf("needs PostgreSQL: %v", err)
	}
	dir := t.TempDir()
	good := host.Config{
		DataDir: dir + "/data", RunDir: dir + "/run", SocketDir: dir, Address: "127.0.0.1", Port: 5432,
		ServerLogFile: dir + "/log",
		Superuser:     "boss", ReplicationUser: "repl", SuperuserPassword: "p", ReplicationPassword: "q",
		Parameters: map[string]string{"hot_standby": "True"}, // This equals the value that Matriarch sets.
	}
	_, err := pgmanager.New(good, nil)
	require.NoError(t, err)
	for _, tc := range []struct {
		name string
		edit func(*host.Config)
		want []string
	}{
		{"relative path", func(c *host.Config) { c.DataDir = "data" }, []string{"data_dir", "absolute"}},
		{
			"run directory inside the data directory",
			func(c *host.Config) { c.RunDir = c.DataDir + "/run" },
			[]string{"inside data_dir"},
		},
		{
			"run directory is the data directory",
			func(c *host.Config) { c.RunDir = c.DataDir },
			[]string{"inside data_dir"},
		},
		{"port", func(c *host.Config) { c.Port = 0 }, []string{"port 0"}},
		{
			"long socket",
			func(c *host.Config) { c.SocketDir = "/" + strings.Repeat("s", 100) },
			[]string{"socket_dir", "shorter"},
		},
		{"one role", func(c *host.Config) { c.ReplicationUser = "boss" }, []string{"differ"}},
		{"no password", func(c *host.Config) { c.SuperuserPassword = "" }, []string{"passwords"}},
		{
			"managed parameter",
			func(c *host.Config) { c.Parameters = map[string]string{"Hot_Standby": "off"} },
			[]string{"parameter hot_standby"},
		},
		{
			"unknown user",
			func(c *host.Config) { c.User = "no-such-os-user" },
			[]string{"no-such-os-user", "postgresql.user"},
		},
		{"root", func(c *host.Config) { c.User = "root" }, []string{"postgresql.user"}},
		{"bin directory", func(c *host.Config) { c.BinDir = "/nowhere" }, []string{"/nowhere"}},
	} {
		c := good
		tc.edit(&c)
		_, err := pgmanager.New(c, nil)
		if err == nil {
			t.Errorf("%s: accepted", tc.name)
			continue
		}
		pgtest.Contains(t, err, tc.want...)
	}
}
