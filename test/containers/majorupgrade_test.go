package containers

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// oldPostgres is where `make deps` installs PostgreSQL 14.
const oldPostgres = "/opt/matriarch-test/old-postgresql"

// buildUpgradeImages derives two images from the real one. The tag "both" also has PostgreSQL 14, and the tag "old" has
// no other version.
func buildUpgradeImages(t *testing.T) {
	if _, err := os.Stat(oldPostgres); err != nil {
		t.Skip("needs PostgreSQL 14, which 'make deps' installs with micromamba")
	}
	runCommand(t, "sh", "-ec", `podman create --name both "$0"
		root=$(podman mount both)
		tar -c "$1" | tar -x -C "$root"
		ln -s "$1" "$root/usr/lib/postgresql/14"
		podman commit --format docker both localhost/matriarch:both
		rm -r "$root/usr/lib/postgresql/$PG_MAJOR/bin"
		podman commit --format docker both localhost/matriarch:old
		podman rm both`, image, oldPostgres)
}

// upgradeMajor follows the guide on a cluster that runs the image "old". One node loses its volume before the upgrade.
func (c *cluster) upgradeMajor(t *testing.T, rollOut func(t *testing.T, tag string), loseVolume func(*testing.T)) {
	const major = "SELECT current_setting('server_version_num')::int / 10000"
	c.migrate(t, "app", "CREATE TABLE numbers (n bigint PRIMARY KEY)")
	c.runFaultStep(t, "image with both versions", func(t *testing.T) { rollOut(t, "both") })
	c.runFaultStep(t, "lost volume", loseVolume)
	expectEqual(t, "the version", c.query(t, c.primary, major), "14")
	c.runStep(t, "upgrade", func(t *testing.T) {
		c.matriarch(t, "upgrade", "postgres", "--yes", "--to", os.Getenv("PG_MAJOR"))
	})
	c.runFaultStep(t, "image with the new version", func(t *testing.T) { rollOut(t, "local") })
	expectEqual(t, "the version", c.query(t, c.primary, major), os.Getenv("PG_MAJOR"))
}

func TestMajorUpgradeInCompose(t *testing.T) {
	requirePlatform(t, "compose")
	buildUpgradeImages(t)
	override := filepath.Join(t.TempDir(), "override.yaml")
	compose := withPrefix(compose("-f", override)...)
	c := &cluster{
		nodes:       strings.Fields("coord-1 coord-2 coord-3"),
		execPrefix:  func(node string) []string { return []string{"podman", "exec", containerName(node)} },
		logsCommand: func(node string) []string { return compose("logs", "--no-log-prefix", node) },
		primary:     "127.0.0.1:6432",
	}
	selectImage := func(tag string) {
		text := []byte("services:\n")
		for _, node := range c.nodes {
			text = fmt.Appendf(text, "  %s: {image: 'localhost/matriarch:%s', environment: "+
				"{MATRIARCH_CITUS: 'false', MATRIARCH_PEERS: %s}}\n", node, tag, strings.Join(c.nodes, " "))
		}
		require.NoError(t, os.WriteFile(override, text, 0o600))
	}
	selectImage("old")
	defer tryCommand(compose("down", "--volumes", "--timeout", "0")...)
	defer c.saveLogs()
	runCommand(t, append(compose("up", "-d", "gateway"), c.nodes...)...)
	c.awaitHealthy(t)
	c.password = runCommand(t, c.command("coord-1", "cat", "/etc/matriarch/secrets/app-password")...)
	c.upgradeMajor(t, func(t *testing.T, tag string) {
		selectImage(tag)
		for _, node := range c.nodes {
			runCommand(t, compose("up", "-d", "--no-deps", node)...)
			c.awaitHealthy(t)
		}
	}, func(t *testing.T) {
		runCommand(t, compose("rm", "--stop", "--force", "coord-3")...)
		runCommand(t, "podman", "volume", "rm", "matriarch_coord-3")
		runCommand(t, compose("up", "-d", "--no-deps", "coord-3")...)
	})
}

func TestMajorUpgradeInKubernetes(t *testing.T) {
	requirePlatform(t, "kubernetes")
	buildUpgradeImages(t)
	runCommand(t, "bash", "-c",
		"podman save --quiet --multi-image-archive localhost/matriarch:{old,both} | ctr -n k8s.io images import -")
	c := installChart(t, "major", "citus=false,workers.groups=0,image.tag=old,backup.name=major,"+prepareBackups(t),
		"major-db-0", "major-db-1", "major-db-2")
	c.upgradeMajor(t, func(t *testing.T, tag string) {
		runCommand(t, "helm", "upgrade", "major", chart, "--reuse-values", "--wait", "--set", "image.tag="+tag)
	}, func(t *testing.T) {
		runCommand(t, kubectl("delete", "pvc/data-major-db-2", "pod/major-db-2")...)
	})
	c.awaitReadyPods(t)
}
