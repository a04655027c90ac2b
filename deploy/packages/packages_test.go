package packages

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// debianRoot is a Debian root file system with a private overlay, so that a test's changes affect nothing else.
type debianRoot struct {
	t    *testing.T
	root string
}

const chrootScript = `set -e
mount -t overlay overlay -o lowerdir="$BASE",upperdir="$OVER/up",workdir="$OVER/work" "$OVER/root"
mount -t proc proc "$OVER/root/proc"
exec chroot "$OVER/root" /usr/bin/env -i ` +
	`PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin ` +
	`LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive sh -c "$1" </dev/null`

func newDebianRoot(t *testing.T) *debianRoot {
	t.Helper()
	over, err := os.MkdirTemp("/tmp", "matriarch-tree-")
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(over) })
	for _, d := range []string{"up", "work", "root"} {
		require.NoError(t, os.Mkdir(filepath.Join(over, d), 0o755))
	}
	return &debianRoot{t, over}
}

// run runs a shell command line inside the root file system, and returns its combined output.
func (tr *debianRoot) run(line string) (string, error) {
	cmd := exec.Command("unshare", "-m", "--propagation", "private", "bash", "-c", chrootScript, "_", line)
	base, err := filepath.Abs(os.Getenv("MATRIARCH_TREE"))
	require.NoError(tr.t, err)
	cmd.Env = append(os.Environ(), "BASE="+base, "OVER="+tr.root)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (tr *debianRoot) mustRun(line string, wants ...string) {
	tr.t.Helper()
	out, err := tr.run(line)
	require.NoError(tr.t, err, "%s: %s", line, out)
	for _, want := range wants {
		if !strings.Contains(out, want) {
			tr.t.Errorf("%s: no %q in\n%s", line, want, out)
		}
	}
}

// findBuiltPackage returns the path of the only package that matches the pattern. It skips the test if no packages were
// built.
func findBuiltPackage(t *testing.T, pattern string) string {
	t.Helper()
	dir := os.Getenv("MATRIARCH_PACKAGES")
	if dir == "" {
		t.Skip("MATRIARCH_PACKAGES names no directory of packages: run 'make packages-test'")
	}
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	require.NoError(t, err, "%s in %s", pattern, dir)
	require.Len(t, found, 1, "%s in %s", pattern, dir)
	return found[0]
}

// fakeSystemctl is a fake systemctl that logs its arguments. It reports the service as active while /tmp/active exists.
const fakeSystemctl = `#!/bin/sh
echo "$@" >>/tmp/asked
[ "$1" != is-active ] || [ -e /tmp/active ]
`

func TestDebInstalledAndRemoved(t *testing.T) {
	deb := findBuiltPackage(t, "matriarch_*_amd64.deb")
	if os.Getuid() != 0 || os.Getenv("MATRIARCH_TREE") == "" {
		t.Skip("needs root and MATRIARCH_TREE, a Debian tree: run 'make packages-test' as root")
	}
	tr := newDebianRoot(t)
	data, err := os.ReadFile(deb)
	require.NoError(t, err)
	files := map[string]string{
		"/tmp/m.deb":                string(data),
		"/usr/local/sbin/systemctl": fakeSystemctl,
		"/run/systemd/system/x":     "",
	}
	for name, content := range files {
		file := filepath.Join(tr.root, "up", name)
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
		require.NoError(t, os.WriteFile(file, []byte(content), 0o755))
	}

	tr.mustRun("dpkg -i /tmp/m.deb", "run 'matriarch doctor'")
	tr.mustRun("matriarch version", "matriarch ", "protocol")
	tr.mustRun("man -w matriarch; MANPAGER=cat man matriarch", "matriarch.8.gz", "matriarch list", "settings")
	tr.mustRun("id postgres; stat -c %a /etc/matriarch/matriarch.yml", "postgres", "600")
	tr.mustRun("bash -n /usr/share/bash-completion/completions/matriarch")
	tr.mustRun("grep ExecStart= /lib/systemd/system/matriarch.service", "/usr/bin/matriarch run")
	tr.mustRun("systemd-analyze verify --man=no matriarch-gateway.service")
	// An application's host must not get PostgreSQL with the package.
	tr.mustRun(`test -z "$(dpkg-deb --field /tmp/m.deb Pre-Depends Depends Recommends)"`)

	// Simulate a bootstrapped node: it has a configuration file and a data directory, and its services are active.
	tr.mustRun("echo 'listen: 10.0.0.1:7400' >/etc/matriarch/matriarch.yml; mkdir -p /var/lib/matriarch/pgdata; " +
		"echo 15 >/var/lib/matriarch/pgdata/PG_VERSION; touch /tmp/active")
	tr.mustRun("dpkg -i /tmp/m.deb; cat /etc/matriarch/matriarch.yml", "keeps using the old version",
		"The gateway keeps the old version", "listen: 10.0.0.1:7400")
	out, err := tr.run("dpkg -r matriarch")
	require.Error(t, err, "removing the package of a running node was not refused")
	require.Contains(t, out, "this node is running")
	tr.mustRun("matriarch version")
	tr.mustRun("! grep -v -e ^daemon-reload -e ^is-active /tmp/asked") // Nothing has touched a service yet.

	tr.mustRun("rm /tmp/active; dpkg -r matriarch", "/var/lib/matriarch was not removed")
	tr.mustRun("! command -v matriarch; cat /etc/matriarch/matriarch.yml /var/lib/matriarch/pgdata/PG_VERSION",
		"listen: 10.0.0.1:7400", "15")
	tr.mustRun("dpkg -P matriarch; cat /var/lib/matriarch/pgdata/PG_VERSION", "15")
	out, err = tr.run("cat /tmp/asked")
	require.NoError(t, err, "unexpected calls of systemctl")
	require.NotContains(t, out, "start")
	require.NotContains(t, out, "stop")
	require.Contains(t, out, "daemon-reload")
	require.Contains(t, out, "disable --now matriarch-gateway\n")
}

func TestRPMMatchesDeb(t *testing.T) {
	rpm, deb := findBuiltPackage(t, "matriarch-*.x86_64.rpm"), findBuiltPackage(t, "matriarch_*_amd64.deb")
	if _, err := exec.LookPath("rpm"); err != nil {
		t.Skip("rpm is not installed: run 'apt-get install rpm'")
	}
	list := func(line string) string {
		out, err := exec.Command("sh", "-c", line).CombinedOutput()
		require.NoError(t, err, "%s: %s", line, out)
		return string(out)
	}
	inRPM := list("rpm -qlp '" + rpm + "' | sed 's|.*/||' | sort")
	inDeb := list("dpkg-deb -c '" + deb + "' | awk '!/\\/$/ {print $6}' | sed 's|.*/||' | sort")
	if inRPM != inDeb {
		t.Errorf("the .rpm contains\n%s\nbut the .deb contains\n%s", inRPM, inDeb)
	}
	if got := list("rpm -qcp '" + rpm + "'"); got != "/etc/matriarch/matriarch.yml\n" {
		t.Errorf("configuration files: %s", got)
	}
	if got := list("rpm -qp --requires --recommends '" + rpm + "'"); strings.Contains(got, "postgres") {
		t.Errorf("the .rpm pulls in PostgreSQL: %s", got)
	}
	scripts := list("rpm -qp --scripts '" + rpm + "'")
	for _, want := range []string{"postinstall scriptlet", "preuninstall scriptlet", "postuninstall scriptlet"} {
		if !strings.Contains(scripts, want) {
			t.Errorf("no %s in\n%s", want, scripts)
		}
	}
}

// TestConfigurationNeverChanges checks that the packaged configuration file stays the same. dpkg prompts during an
// upgrade if a file has changed both locally and in the package, and every node changes the file locally.
func TestConfigurationNeverChanges(t *testing.T) {
	data, err := os.ReadFile("matriarch.yml")
	require.NoError(t, err)
	const want = "b8aabc9be8635d83b16442c7d1c3fdbdac4d279b87798cc0acd5866f1a8dcae3"
	if sum := sha256.Sum256(data); hex.EncodeToString(sum[:]) != want {
		t.Errorf("the checksum of matriarch.yml has changed to %x: "+
			"revert the file, and put new content into internal/config/sample.yaml", sum)
	}
}

// TestScriptsDoNotStartStopOrDelete checks that no maintainer script starts, stops or deletes anything, except that
// a removal stops the gateway.
func TestScriptsDoNotStartStopOrDelete(t *testing.T) {
	for _, name := range []string{"postinst.sh", "prerm.sh", "postrm.sh"} {
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		for line := range strings.Lines(string(data)) {
			line = strings.TrimSpace(line)
			if name == "prerm.sh" && line == "systemctl disable --now matriarch-gateway || :" {
				continue
			}
			for _, word := range []string{
				"rm ", "kill", "systemctl start", "systemctl stop", "systemctl restart", "systemctl disable",
				"systemctl mask", "deluser", "userdel",
			} {
				if strings.Contains(line, word) && !strings.HasPrefix(line, "echo ") && !strings.HasPrefix(line, "#") {
					t.Errorf("%s: %s", name, line)
				}
			}
		}
	}
}

// TestNoSecretIsShipped checks that no package contains a private key or a join token, not even as an example.
func TestNoSecretIsShipped(t *testing.T) {
	secret := regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----[\r\n]+[A-Za-z0-9+/=]{40,}` +
		`|mt1\.[A-Za-z0-9_-]{120,}`)
	for _, pattern := range []string{"matriarch_*_amd64.deb", "matriarch_*_arm64.deb"} {
		data, err := exec.Command("dpkg-deb", "--fsys-tarfile", findBuiltPackage(t, pattern)).Output()
		require.NoError(t, err)
		files := 0
		for tr := tar.NewReader(bytes.NewReader(data)); ; files++ {
			h, err := tr.Next()
			if errors.Is(err, io.EOF) {
				break
			}
			var content []byte
			if err == nil {
				content, err = io.ReadAll(tr)
			}
			require.NoError(t, err)
			if strings.HasSuffix(h.Name, ".gz") {
				if z, err := gzip.NewReader(bytes.NewReader(content)); err == nil {
					content, _ = io.ReadAll(z)
				}
			}
			if found := secret.Find(content); found != nil {
				t.Errorf("%s: %s seems to contain a secret: %.40q", pattern, h.Name, found)
			}
		}
		if files < 20 {
			t.Errorf("%s: only %d files were checked", pattern, files)
		}
	}
}
