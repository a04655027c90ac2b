package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
)

// TestBundleHasNoSecrets plants a secret in every place from which a support bundle takes text, and has PostgreSQL and
// the agent log them.
func TestBundleHasNoSecrets(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	n := c.NewNode("n1", 0)
	r := n.BootstrapOnly()
	if r.Code != 0 {
		t.Fatalf("bootstrap: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
	c.Token = cluster.ParseToken(t, r.Out)
	cfg, err := config.Load(n.Config())
	require.NoError(t, err)
	broken := n.Dir + ".broken"
	cfg.API.TokenFile = n.Dir + ".token"
	cfg.Hooks.OnRoleChange = []string{"/bin/true", "--auth", "Canary1hook"}
	cfg.PostgreSQL.HBA = []string{
		`host all radius_user 127.0.0.0/8 radius radiusservers=127.0.0.1 radiussecrets="Canary2radius"`, "default",
	}
	cfg.PostgreSQL.Parameters = map[string]string{
		"archive_command": "test ! -e " + broken + " || ls %p Canary3file",
		"work_mem":        "5MB",
	}
	const token = "Canary4token-of-the-rest-api"
	require.NoError(t, os.WriteFile(cfg.API.TokenFile, []byte(token), 0o600))
	require.NoError(t, cfg.Save(n.Config()))
	n.Start()
	c.WaitHealthy()
	other := c.Join(0, "n2")[0]
	c.WaitHealthy()
	for _, value := range []string{"sshpass -p Canary5past true", "VAULT=Canary6state true"} {
		mustRun(t, n, "config", "set", "-p", "archive_cleanup_command="+value)
	}
	require.NoError(t, os.WriteFile(broken, nil, 0o600))
	mustRun(t, n, "psql", "postgres", "--", "-c", "ALTER SYSTEM SET recovery_end_command = 'true Canary7auto'",
		"-c", "CREATE TABLE t ()", "-c", "SELECT pg_reload_conf(), pg_switch_wal()",
		"-c", "SELECT no_function($x$Canary8sql$x$)",
		"-c", "DO $$ BEGIN RAISE LOG 'a client sent %', '"+token+"'; END $$")
	c.Eventually("archiving fails", func() error {
		st, err := other.Status()
		if err == nil && !strings.Contains(st.State.Nodes[n.ID()].Report.ArchiveError(), "exit status") {
			err = errNotYet
		}
		return err
	})

	for _, from := range []*cluster.Node{n, other} {
		var files map[string]string
		c.Eventually("the bundle is complete", func() (err error) {
			file := filepath.Join(t.TempDir(), "s.tar.gz")
			mustRun(t, from, "support-bundle", file)
			files, err = harness.Unpack(file)
			if err == nil && files["nodes/n1/postgresql/settings.tsv"] == "" {
				err = errNotYet
			}
			return err
		})
		for name, text := range files {
			if _, rest, found := strings.Cut(text, "Canary"); found {
				t.Errorf("the bundle of %s has Canary%.12s in %s", from.Name, rest, name)
			}
		}
		for name, want := range map[string]string{
			"nodes/n1/matriarch.yml": "work_mem: 5MB", "nodes/n1/postgresql/settings.tsv": "work_mem\t5120",
			"nodes/n1/logs/postgresql.log": "a client sent", "nodes/n1/postgresql/hba.tsv": "radius_user",
			"cluster/state.json": "archive_cleanup_command", "nodes/n1/postgresql/pg_controldata.txt": "checkpoint",
		} {
			if !strings.Contains(files[name], want) {
				t.Errorf("the bundle of %s has no %q in %s", from.Name, want, name)
			}
		}
	}
}
