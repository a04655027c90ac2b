package convert

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgtest"
)

func TestWarnOfNodeFiles(t *testing.T) {
	c := &Converter{Host: pgtest.NewNode(t).Host}
	dir := fmt.Sprint(findDebianRoot(), "/", c.Host.Tools().Version.Major())
	var f Findings
	c.WarnOfNodeFiles(&f, map[string]string{"old": dir + "/main/a.crt", "other": dir + "0/main/a.crt", "unset": ""})
	require.Len(t, f.Warnings, 1)
	require.Contains(t, f.Warnings[0], "old is "+dir+"/main/a.crt")
}

// TestUnregister runs Debian's pg_dropcluster beside a running server.
func TestUnregister(t *testing.T) {
	if _, err := exec.LookPath("pg_dropcluster"); err != nil {
		t.Skip("needs Debian's postgresql-common")
	}
	root := pgtest.OpenDir(t)
	p := pgtest.Primary(t)
	p.Must(os.Setenv("PG_CLUSTER_CONF_ROOT", root)) //nolint:usetesting // No parallel test reads the variable.
	c := &Converter{Host: p.Host, Data: p.Data, Files: p.Settings}
	write := func(name, content string) string {
		path := filepath.Join(root, "13", name)
		p.Must(os.MkdirAll(filepath.Dir(path), 0o700))
		p.Must(os.WriteFile(path, []byte(content), 0o600))
		return path
	}
	location := "data_directory = '" + p.Host.DataDir + "/'\n"
	used := write("used/postgresql.conf", "include_dir 'conf.d'\ninclude '"+root+"/13/used/more.conf'\n")
	write("used/conf.d/memory.conf", "work_mem = '7MB'\n")
	write("used/more.conf", "temp_buffers = '9MB'\n")
	write("leftover/postgresql.conf", location)
	write("included/postgresql.conf", "include 'postgresql.base.conf'\n")
	write("included/postgresql.base.conf", location)
	write("parent/postgresql.conf", "data_directory = '"+filepath.Dir(p.Host.DataDir)+"'\n")
	write("linked/postgresql.conf", "")
	p.Must(os.Symlink(p.Host.DataDir, root+"/13/linked/pgdata"))
	other := write("other/postgresql.conf", "data_directory = '"+p.Host.DataDir+"2'\n")
	p.Must(exec.Command("chown", "-hR", p.Host.Account.Name, root).Run())
	p.Must(p.Host.SetConfigFile(used))

	p.Must(c.Unregister(14))
	for _, name := range []string{"used", "leftover", "included", "parent", "linked"} {
		if out, _ := exec.Command("pg_dropcluster", "--stop", "13", name).CombinedOutput(); !p.Host.HasData() {
			t.Fatalf("dropping %s has deleted the data: %s", name, out)
		}
	}
	if left, _ := filepath.Glob(root + "/13/*/postgresql.conf"); strings.Join(left, " ") != other {
		t.Errorf("Debian still has %v, want only %s", left, other)
	}
	p.Must(os.RemoveAll(root + "/13"))
	const query = `SELECT string_agg(setting, ' ' ORDER BY name) FROM pg_file_settings
		WHERE name IN ('work_mem', 'temp_buffers') OR name IS NULL`
	if got := pgtest.Value[string](p, query); got != "9MB 7MB" {
		t.Errorf("the configuration files have %q", got)
	}

	p.Must(os.Mkdir(root+"/13", 0o755))
	p.Must(os.Symlink(p.Host.DataDir, root+"/13/whole"))
	pgtest.Contains(t, c.Unregister(14), "remove that symbolic link")
}
