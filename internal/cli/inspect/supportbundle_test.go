package inspect

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/bundle"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/version"
	"matriarch/pgmanager/host"
	"matriarch/test/harness"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/rpctest"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// planted lists secrets that the tests put wherever a bundle could pick one up.
var planted = []string{
	"hunter22-superuser", "hunter22-replication", "hunter22-aws", "hunter22-in-sql", "hunter22-conninfo",
	"hunter22-journal", "hunter22-hash", "MHcCAQEEIHunter22",
}

func setUpHostWithSecrets(t *testing.T) (file string, cfg config.Config) {
	t.Helper()
	file = clitest.NodeConfig(t)
	cfg, err := config.Load(file)
	require.NoError(t, err)
	cfg.PostgreSQL.Parameters = map[string]string{
		"archive_command": "AWS_SECRET_ACCESS_KEY=hunter22-aws push %p", "work_mem": "4MB",
	}
	cfg.API.Listen, cfg.API.Advertise = "127.0.0.1:1", "" // Nothing listens on this port.
	dir := statedir.Dir(cfg.StateDir)
	createServerLog(t, cfg)
	log := "LOG:  statement: ALTER ROLE app PASSWORD 'hunter22-in-sql'\n" +
		"FATAL: host=h password=hunter22-conninfo user=r\nLOG: checkpoint complete, superuser has hunter22-superuser\n"
	require.NoError(t, errors.Join(
		cfg.Save(file), dir.SaveSecrets(map[string]string{
			statedir.Superuser: "hunter22-superuser", statedir.Replication: "hunter22-replication",
		}),
		dir.SaveMaterial(statedir.Material{
			CA: []byte("ca"), Cert: []byte("cert"),
			Key: []byte("-----BEGIN EC PRIVATE KEY-----\nMHcCAQEEIHunter22\n-----END EC PRIVATE KEY-----\n"),
		}),
		os.WriteFile(cfg.PostgreSQL.LogFile, []byte(log), 0o600),
		os.WriteFile(filepath.Join(cfg.StateDir, "sentinel.log"), []byte(`{"password":"hunter22-replication"}`), 0o600),
	))
	return file, cfg
}

// createServerLog creates PostgreSQL's log file, and gives PostgreSQL's account access to it. This is needed because
// root reads the log as that account.
func createServerLog(t *testing.T, cfg config.Config) {
	t.Helper()
	server, err := host.AccountFor("", cfg.PostgreSQL.DataDir)
	if err != nil {
		t.Skipf("needs PostgreSQL's account: %v", err)
	}
	base := filepath.Dir(cfg.StateDir)
	err = errors.Join(os.Chmod(filepath.Dir(base), 0o755), os.Chmod(base, 0o755), os.Chmod(cfg.StateDir, 0o755),
		os.WriteFile(cfg.PostgreSQL.LogFile, nil, 0o600), os.Chown(cfg.PostgreSQL.LogFile, int(server.UID), -1))
	require.NoError(t, err)
}

func createBundle(t *testing.T, f *clitest.Fake, args ...string) (clitest.Result, map[string]string, string) {
	t.Helper()
	configFile, _ := setUpHostWithSecrets(t)
	t.Setenv("MATRIARCH_CONFIG", configFile)
	file := filepath.Join(t.TempDir(), "s.tar.gz")
	args = append([]string{"support-bundle", file}, args...)
	got := clitest.Capture(t, f, "", args, func(factory *cmdutil.Factory) {
		factory.OpenAsNode = func(config.Config) (cmdutil.Client, error) { return f, f.ClusterErr }
	})
	files, err := harness.Unpack(file)
	require.NoError(t, err)
	return got, files, file
}

func TestSupportBundle(t *testing.T) {
	f := clitest.NewFake()
	f.Journals = map[string]string{"coord-1": "a line\npassword=hunter22-journal\n", "work1-1": "b", "work1-2": "c"}
	f.Leader.State.Tokens = map[string]fsm.Token{"t1": {Hash: "hunter22-hash"}}
	got, files, file := createBundle(t, f)
	require.Zero(t, got.Code, got)
	require.Contains(t, got.Err, "could not collect files from coord-3")
	require.Contains(t, got.Out, file)
	st, err := os.Stat(file)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, st.Mode().Perm(), st)
	for name, text := range files {
		for _, s := range planted {
			if strings.Contains(text, s) {
				t.Errorf("%s contains %s:\n%s", name, s, text)
			}
		}
	}
	for name, want := range map[string]string{
		"cluster/list.txt": "coord-1", "cluster/state.json": `"cluster"`, "cluster/cluster.json": `"members"`,
		"cluster/history.json": "{", "cluster/explain-group-1.txt": "Group 1",
		"nodes/coord-2/doctor.txt": "fail", "nodes/coord-2/matriarch.yml": "work_mem: 4MB",
		"nodes/coord-2/version.txt": version.Number, "nodes/coord-2/logs/postgresql.log": "checkpoint complete",
		"nodes/coord-2/logs/sentinel.log": "[removed]", "nodes/coord-2/errors.txt": "metrics.txt: ",
		"nodes/coord-2/status.json": `"node"`, "nodes/coord-2/explain.txt": "coord-2 is a",
		"nodes/coord-1/logs/journal.txt": "a line\npassword=[removed]", "nodes/work1-2/status.json": `"name"`,
		"missing.txt": "coord-3",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s: no %q in %q", name, want, files[name])
		}
	}
}

func TestSupportBundleOfThisHostOnly(t *testing.T) {
	f := clitest.NewFake()
	_, files, _ := createBundle(t, f, "--local")
	for name := range files {
		if strings.HasPrefix(name, "nodes/") && !strings.HasPrefix(name, "nodes/coord-2/") {
			t.Errorf("the bundle has a file of another node: %s", name)
		}
	}
	broken := clitest.NewFake()
	broken.ClusterErr = errors.New("no node of the cluster answered")
	got, files, file := createBundle(t, broken)
	require.Zero(t, got.Code, got)
	require.Contains(t, files["missing.txt"], "no node of the cluster answered")
	require.NotEmpty(t, files["nodes/coord-2/matriarch.yml"])
	if got := clitest.Invoke(t, clitest.NewFake(), "", "support-bundle", file); got.Code != 1 ||
		!strings.Contains(got.Err, "exists") {
		t.Errorf("an existing file was not refused: %+v", got)
	}
}

// hostileNode is a cluster in which coord-1 answers the request for its support files with forged files.
type hostileNode struct {
	*clitest.Fake
	files map[string]string
}

func (h hostileNode) Send(ctx context.Context, n fsm.Node, m *rpc.Method, req, resp any) error {
	if m.Name == bundle.CollectFiles.Name && n.Name == "coord-1" {
		return rpctest.Answer(resp, h.files, nil)
	}
	return h.Fake.Send(ctx, n, m, req, resp)
}

func TestSupportBundleRefusesHostileFiles(t *testing.T) {
	many := map[string]string{}
	for i := range 1000 {
		many[fmt.Sprint(i)] = "forged"
	}
	for _, sent := range []map[string]string{
		{"../../cluster/list.txt": "forged"},
		{"../coord-3/doctor.txt": "forged"},
		{"../../.bashrc": "forged"},
		{"a\x1b[2J": "forged"},
		{"a\x00b": "forged"},
		{strings.Repeat("a/", 5000) + "b": "forged"},
		many,
	} {
		configFile, _ := setUpHostWithSecrets(t)
		file := filepath.Join(t.TempDir(), "s.tar.gz")
		args := []string{"--config", configFile, "support-bundle", file}
		code := clitest.Capture(t, hostileNode{clitest.NewFake(), sent}, "", args).Code
		files, err := harness.Unpack(file)
		require.Zero(t, code)
		require.NoError(t, err)
		require.Contains(t, files["missing.txt"], "skipped the files of node coord-1")
		for name, text := range files {
			if text == "forged" {
				t.Errorf("the archive has %.80q", name)
			}
		}
	}
}

func TestSupportBundleContinuesIfANodeDeniesAccess(t *testing.T) {
	f := clitest.NewFake()
	f.StatusOfErr = &transport.Error{Code: transport.CodeNoAccess}
	got, files, _ := createBundle(t, f)
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.NotEmpty(t, files["cluster/list.txt"], "%+v", got)
}
