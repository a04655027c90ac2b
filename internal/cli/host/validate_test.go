package host_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/local/statedir"
	"matriarch/internal/node/process"
	pghost "matriarch/pgmanager/host"
	"matriarch/test/harness/clitest"
)

// newLocalNode returns the configuration of a node whose state directory is on this host.
func newLocalNode(t *testing.T) config.Config {
	t.Helper()
	if _, err := pghost.FindTools(""); err != nil {
		t.Skipf("needs PostgreSQL: %v", err)
	}
	cfg := config.Default()
	cfg.Node.ID, cfg.Node.Name = "0ccccccc-0000-4000-8000-000000000001", "n1"
	cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen = "127.0.0.1:7400", "127.0.0.1:8008", "127.0.0.1:5432"
	cfg.StateDir = t.TempDir()
	for _, dir := range []string{filepath.Dir(cfg.StateDir), cfg.StateDir} { // PostgreSQL's account must reach it.
		if err := os.Chmod(dir, 0o755); err != nil { //nolint:gosec // the mode of a real state directory
			t.Fatal(err)
		}
	}
	id := statedir.Identity{ClusterID: "c", Incarnation: 1, NodeID: "n", Name: "n1", Fixed: statedir.FixedKeysOf(cfg)}
	require.NoError(t, statedir.Dir(cfg.StateDir).Save(id))
	return cfg
}

// writeUnchecked writes a configuration file without validating it.
func writeUnchecked(t *testing.T, cfg config.Config) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "matriarch.yml")
	text, err := yaml.Marshal(cfg)
	if err == nil {
		err = os.WriteFile(file, text, 0o600)
	}
	require.NoError(t, err)
	return file
}

func runReal(t *testing.T, args ...string) (int, string) {
	t.Helper()
	var out strings.Builder
	return clitest.RunReal(t.Context(), append([]string{"matriarch"}, args...), nil, &out, &out), out.String()
}

// TestValidateReloadAndRunAgree gives each invalid file to config validate and to a reload. It also gives the file to
// run, if the error is one with which the agent cannot start.
func TestValidateReloadAndRunAgree(t *testing.T) {
	good := newLocalNode(t)
	parameter := func(name, value string) func(*config.Config) {
		return func(c *config.Config) { c.PostgreSQL.Parameters = map[string]string{name: value} }
	}
	const stopsAgent, isLogged = true, false
	for _, tc := range []struct {
		want    string
		isFatal bool
		change  func(*config.Config)
	}{
		{"log.level", stopsAgent, func(c *config.Config) { c.Log.Level = "loud" }},
		{"node.tags.sync_priority", stopsAgent, func(c *config.Config) { c.Node.Tags.SyncPriority = -1 }},
		{"citus.enabled: cannot change", stopsAgent, func(c *config.Config) { c.Citus.Enabled = !c.Citus.Enabled }},
		{"node.group: cannot change", stopsAgent, func(c *config.Config) { c.Node.Group = 5 }},
		{"superuser: cannot change", stopsAgent, func(c *config.Config) { c.PostgreSQL.Superuser = "other" }},
		{"parameter fsync: cannot be set", stopsAgent, parameter("fsync", "off")},
		{"parameter wal_level: must be", stopsAgent, parameter("wal_level", "minimal")},
		{"parameter max_replication_slots", stopsAgent, parameter("max_replication_slots", "1")},
		{"parameter max_connections", stopsAgent, parameter("max_connections", "5")},
		{"is inside data_dir", stopsAgent, func(c *config.Config) {
			c.PostgreSQL.DataDir, c.PostgreSQL.LogFile = c.StateDir+"/pg", "/nonexistent/log"
		}},
		{"could not find the OS user", stopsAgent, func(c *config.Config) { c.PostgreSQL.User = "no_such_user" }},
		{"does not contain", stopsAgent, func(c *config.Config) { c.PostgreSQL.BinDir = "/nonexistent/bin" }},
		{"api.listen", stopsAgent, func(c *config.Config) { c.API.Listen = "192.0.2.1:8008" }},
		{"proxy.primary.listen", stopsAgent, func(c *config.Config) { c.Proxy.Primary.Listen = "192.0.2.1:5000" }},
		{"raft_dir: /etc/passwd is not a directory", stopsAgent, func(c *config.Config) { c.RaftDir = "/etc/passwd" }},
		{"raft_dir: cannot create", stopsAgent, func(c *config.Config) { c.RaftDir = "/etc/passwd/raft" }},
		{"state_dir: /etc/passwd is not", stopsAgent, func(c *config.Config) { c.StateDir = "/etc/passwd" }},
		{"log_file: cannot create", stopsAgent, func(c *config.Config) { c.PostgreSQL.LogFile = "/proc/x/y.log" }},
		{"socket_dir: /etc/passwd is", stopsAgent, func(c *config.Config) { c.PostgreSQL.SocketDir = "/etc/passwd" }},
		{"sentinel.socket: cannot create", stopsAgent, func(c *config.Config) { c.Sentinel.Socket = "/sys/x/s" }},
		{"is not a socket", stopsAgent, func(c *config.Config) { c.Sentinel.Socket = statedir.Dir(c.StateDir).File() }},
		{"/x does not exist", isLogged, func(c *config.Config) { c.Sentinel.Socket = c.StateDir + "/x/s" }},
		{"/etc is not a regular file", isLogged, func(c *config.Config) { c.PostgreSQL.LogFile = "/etc" }},
		{"data_dir: cannot create", isLogged, func(c *config.Config) { c.PostgreSQL.DataDir = "/proc/x" }},
		{"wal_dir: /etc/passwd is not", isLogged, func(c *config.Config) { c.PostgreSQL.WALDir = "/etc/passwd" }},
		{"tablespace_map: cannot create", isLogged, func(c *config.Config) {
			c.PostgreSQL.TablespaceMap = map[string]string{"/a": "/proc/x"}
		}},
		{"not a character device", isLogged, func(c *config.Config) {
			c.Sentinel.Watchdog, c.Sentinel.WatchdogDevice = "required", "/etc/passwd"
		}},
		{"3 errors", stopsAgent, func(c *config.Config) {
			c.Log.Level, c.Hooks.PrePromote = "loud", []string{"/nonexistent/x"}
			parameter("work_mem", "lots")(c)
		}},
		{"4 errors", stopsAgent, func(c *config.Config) { // No invalid key causes a second error.
			c.RaftDir, c.API.Listen, c.Hooks.PrePromote = "raft", "x", []string{"hook"}
			parameter("work_mem", "lots")(c)
		}},
		{"parameters.wrk_mem: PostgreSQL rejects", isLogged, parameter("wrk_mem", "1MB")},
		{"parameters.work_mem: PostgreSQL rejects", isLogged, parameter("work_mem", "12 apples")},
		{"library that is not installed", isLogged, parameter("shared_preload_libraries", "no_such_library")},
		{"postgresql.hba", isLogged, func(c *config.Config) { c.PostgreSQL.HBA = []string{"host all all"} }},
		{"hooks.pre_promote", isLogged, func(c *config.Config) { c.Hooks.PrePromote = []string{"/nonexistent/x"} }},
		{"not an executable", isLogged, func(c *config.Config) { c.Hooks.BeforeStop = []string{"/etc/passwd"} }},
		{"api.token_file", isLogged, func(c *config.Config) { c.API.TokenFile = "/nonexistent/token" }},
		{"api.client_ca_file", isLogged, func(c *config.Config) { c.API.ClientCAFile = "/etc/passwd" }},
		{"api.cert_file", isLogged, func(c *config.Config) { c.API.CertFile, c.API.KeyFile = "/no/crt", "/no/key" }},
		{"certificates.ca_file", isLogged, func(c *config.Config) { c.Certificates.CAFile = "/nonexistent/ca" }},
		{"sentinel.watchdog_device", isLogged, func(c *config.Config) {
			c.Sentinel.Watchdog, c.Sentinel.WatchdogDevice = "required", "/nonexistent/watchdog"
		}},
	} {
		cfg := good
		tc.change(&cfg)
		file := writeUnchecked(t, cfg)
		code, out := runReal(t, "config", "validate", file)
		if code != 1 || !strings.Contains(out, tc.want) {
			t.Errorf("config validate: exit %d, want %q: %s", code, tc.want, out)
			continue // An agent must not start inside the test.
		}
		if err := process.CheckReloadable(t.Context(), good, file); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("reload: %v, want %q", err, tc.want)
		}
		inAgent := doctor.Request{Config: good.Complete(), ConfigFile: file, Configured: true, IsInAgent: true}
		err := (doctor.Local{}).ValidateConfig(t.Context(), inAgent).Err()
		require.ErrorContains(t, err, tc.want, "doctor in the agent")
		if tc.isFatal {
			if code, out := runReal(t, "--config", file, "run"); code != 1 || !strings.Contains(out, tc.want) {
				t.Errorf("run: exit %d, want %q: %s", code, tc.want, out)
			}
		}
	}
	good.PostgreSQL.Parameters = map[string]string{"work_mem": "8MB", "archive_command": "true", "app.tenant": "x"}
	file := writeUnchecked(t, good)
	if code, out := runReal(t, "config", "validate", file); code != 0 {
		t.Errorf("a valid file: exit %d: %s", code, out)
	}
	require.NoError(t, process.CheckReloadable(t.Context(), good, file), "the reload of a valid file")
	if entries, _ := os.ReadDir(good.StateDir); len(entries) != 1 {
		t.Errorf("the checks have changed the state directory: %v", entries)
	}
}

func TestDoctorReportsWhatValidateRefuses(t *testing.T) {
	cfg := newLocalNode(t)
	cfg.Hooks.PrePromote = []string{"/nonexistent/hook"}
	cfg.PostgreSQL.Parameters = map[string]string{"shared_buffers": "abc"}
	code, out := runReal(t, "--config", writeUnchecked(t, cfg), "doctor")
	for _, key := range []string{"hooks.pre_promote", "postgresql.parameters.shared_buffers"} {
		if code != 1 || !regexp.MustCompile(`fail +configuration +`+key).MatchString(out) {
			t.Errorf("exit %d, want a failure for %s:\n%s", code, key, out)
		}
	}
}

func TestDoctorChecksTheDataDirectory(t *testing.T) {
	for file, want := range map[string]string{"PG_VERSION": "version 13", "other": "data directory"} {
		cfg := newLocalNode(t).Complete()
		dir := cfg.PostgreSQL.DataDir
		//nolint:gosec // PostgreSQL refuses this mode.
		err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(dir, file), []byte("13\n"), 0o644))
		require.NoError(t, err)
		err = doctor.Local{}.ValidateConfig(t.Context(), doctor.Request{Config: cfg}).Err()
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with the file %s: got %v, want %q", file, err, want)
		}
	}
}

func TestDoctorAcceptsTheDefaultsOfANewHost(t *testing.T) {
	cfg := config.Default()
	cfg.StateDir = filepath.Join(newLocalNode(t).StateDir, "new")
	res := doctor.Local{}.ValidateConfig(t.Context(), doctor.Request{Config: cfg.Complete()})
	require.NoError(t, res.Err())
	require.NotEmpty(t, res.Tools.Dir)
}

func TestReloadRefusesPortInUse(t *testing.T) {
	running := newLocalNode(t)
	ln, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close()
	next := running
	next.API.Listen = ln.Addr().String()
	err = process.CheckReloadable(t.Context(), running, writeUnchecked(t, next))
	require.Error(t, err, "a port that is in use was accepted")
}

func TestValidateSaysWhatItHasNotChecked(t *testing.T) {
	cfg := newLocalNode(t)
	cfg.PostgreSQL.BinDir = t.TempDir()
	if err := os.Chmod(cfg.PostgreSQL.BinDir, 0o777); err != nil { //nolint:gosec // the mode under test
		t.Fatal(err)
	}
	for _, want := range []string{"not checked: PostgreSQL's programs", "not checked: files, programs"} {
		if code, out := runReal(t, "config", "validate", writeUnchecked(t, cfg)); code != 0 ||
			!strings.Contains(out, want) {
			t.Errorf("exit %d, want %q: %s", code, want, out)
		}
		cfg.StateDir = "/nonexistent/state"
	}
}

func TestBootstrapWithUnknownFlagChangesNothing(t *testing.T) {
	dir := newLocalNode(t).StateDir
	code, out := runReal(t, "bootstrap", "--name", "n1", "--no-citus", "--state-dir", filepath.Join(dir, "s"),
		"--config", filepath.Join(dir, "m.yml"), "--listen", "127.99.0.1:17400", "--api", "127.99.0.1:18008",
		"--pg-listen", "127.99.0.1:15432", "--bogus")
	entries, _ := os.ReadDir(dir)
	require.Equal(t, 2, code)
	require.Len(t, entries, 1)
	require.Contains(t, out, "--bogus")
}

func TestHostCommandsListAllErrors(t *testing.T) {
	for args, want := range map[string][]string{
		"join 127.0.0.1:1 --token x --tag y":              {"token", `tag "y"`},
		"bootstrap --ttl 1s --from-backup / --timeline y": {"--ttl", `--from-backup "/"`, `--timeline "y"`},
	} {
		dir := t.TempDir()
		code, out := runReal(t, append(strings.Fields(args), "--name", "A_B", "--state-dir", filepath.Join(dir, "s"),
			"--config", filepath.Join(dir, "m.yml"))...)
		clitest.WantPhrases(t, out, append(want, "node.name")...)
		if left, _ := os.ReadDir(dir); code == 0 || len(left) > 0 {
			t.Errorf("%s: exit code %d, created %v", args, code, left)
		}
	}
}
