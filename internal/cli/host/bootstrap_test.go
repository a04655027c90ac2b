package host

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/clitest"
)

// TestBootstrapRefusesInvalidDatabaseNames checks that bootstrap refuses such names before it writes anything.
func TestBootstrapRefusesInvalidDatabaseNames(t *testing.T) {
	for name, want := range map[string]string{
		`My"App`: "misplaced double quote", "template1": "reserved by PostgreSQL",
		"a,a": "is listed twice", `"a, b","a, b"`: "database a, b is listed twice",
	} {
		dir := t.TempDir()
		var out, errs bytes.Buffer
		args := []string{
			"matriarch", "bootstrap", "--config", filepath.Join(dir, "m.yml"), "--name", "n1", "--advertise",
			"127.0.0.1:7400", "--state-dir", filepath.Join(dir, "state"), "--database", name,
		}
		if code := clitest.RunReal(t.Context(), args, nil, &out, &errs); code == 0 ||
			!strings.Contains(errs.String(), want) {
			t.Errorf("%q: exit %d: %s", name, code, errs.String())
		}
		if files, _ := filepath.Glob(filepath.Join(dir, "*")); len(files) > 0 {
			t.Errorf("%q: %v was written", name, files)
		}
	}
}

func TestMountPointAsDataDirectory(t *testing.T) {
	dir := t.TempDir()
	me, err := user.Current()
	require.NoError(t, err)
	if me.Uid == "0" {
		me.Username = "nobody"
	}
	require.NoError(t, errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755),
		os.Mkdir(filepath.Join(dir, "lost+found"), 0o700)))
	_, join := datadir.DataSystemID(me.Username, dir)
	for _, err := range []error{join, checkDataForBootstrap(me.Username, dir, false)} {
		clitest.WantPhrases(t, fmt.Sprint(err), "is a mount point", "--data-dir "+dir+"/data")
	}
}
