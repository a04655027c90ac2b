package containers

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const image = "localhost/matriarch:local"

var compose = withPrefix("docker-compose", "-f", "deploy/compose/compose.yaml")

func containerName(node string) string { return "matriarch-" + node + "-1" }

func inspect(t *testing.T, node, format string) string {
	return runCommand(t, "podman", "inspect", "--format", format, containerName(node))
}

func TestCompose(t *testing.T) {
	requirePlatform(t, "compose")
	c := &cluster{
		nodes:       strings.Fields("coord-1 coord-2 coord-3 work1-1 work1-2 work2-1 work2-2"),
		execPrefix:  func(node string) []string { return []string{"podman", "exec", containerName(node)} },
		logsCommand: func(node string) []string { return compose("logs", "--no-log-prefix", node) },
		primary:     "127.0.0.1:6432",
	}
	configDir := filepath.Join(os.Getenv("SANDBOX_DIR"), "config")
	runCommand(t, "cp", "-r", "deploy/compose/config", configDir)
	t.Setenv("CONFIG_DIR", configDir)
	defer tryCommand(compose("down", "--volumes", "--timeout", "0")...)
	defer c.saveLogs()
	began := time.Now()
	runCommand(t, compose("up", "-d")...)
	c.matriarch(t, "container", "wait")
	c.migrate(t, "app", "SELECT")
	c.awaitHealthy(t)
	t.Logf("healthy %.1f s after 'up'", time.Since(began).Seconds())
	c.createTable(t)

	c.runStep(t, "ports, logs and health check", func(t *testing.T) {
		const isWorkerPrimary = "SELECT groupid > 0 AND NOT pg_is_in_recovery() FROM pg_dist_local_group"
		if c.query(t, "127.0.0.1:6433", isWorkerPrimary) != "t" {
			t.Error("port 6433 does not lead to a worker's primary")
		}
		runCommand(t, "psql", "-X", "postgres://app:"+c.password+"@"+c.primary+"/app?sslmode=disable", "-c", "SELECT")
		r, err := http.Get("http://127.0.0.1:8008/ui/")
		require.NoError(t, err, "the web page")
		require.Equal(t, http.StatusOK, r.StatusCode, "the web page")
		awaitOutput(t, "new connections go to a node", c.logsCommand("gateway")...)
		awaitOutput(t, "database system is ready", "podman", "logs", containerName("coord-1"))
		runCommand(t, "podman", "healthcheck", "run", containerName("coord-2"))
		status := runCommand(t, c.command("coord-1", "cat", "/proc/1/status")...)
		if !strings.Contains(status, "Uid:\t999") || !strings.Contains(status, "CapBnd:\t0000000000000000") {
			t.Errorf("process 1 has privileges:\n%s", status)
		}
		expectRefusal(t, "Read-only file system", c.command("coord-1", "touch", "/var/lib/postgresql/file")...)
		expectEqual(t, "the image's volumes",
			runCommand(t, "podman", "image", "inspect", "--format", "{{len .Config.Volumes}}", image), "0")
		if tokens := c.matriarch(t, "token", "list"); strings.Contains(tokens, "container-") {
			t.Errorf("join tokens remain:\n%s", tokens)
		}
	})

	c.checkSwitchoversKeepSessions(t)

	failures := c.runStep(t, "stopped primary of the coordinator", func(t *testing.T) {
		node := c.findPrimary(t, 0)
		runCommand(t, compose("stop", node)...)
		runCommand(t, compose("start", node)...)
	})
	require.Empty(t, failures, "the client noticed the stop of its node")

	c.runStep(t, "file modes changed by fsGroup", func(t *testing.T) {
		const state = "/var/lib/matriarch/node"
		// The kubelet changes a directory after its contents.
		runCommand(t, c.command("work1-2", "chmod", "g+rwx", state+"/pgdata", state)...)
		awaitOutput(t, "mode 700", c.command("work1-2", "stat", "-c", "mode %a", state+"/pgdata")...)
	})

	c.runStep(t, "crashed agent", func(t *testing.T) {
		node := c.findPrimary(t, 2)
		readPostmaster := c.command(node, "head", "-3", "/var/lib/matriarch/node/pgdata/postmaster.pid")
		before := runCommand(t, readPostmaster...)
		runCommand(t, c.command(node, "pkill", "-KILL", "-f", "matriarch run")...)
		awaitOutput(t, "terminated by SIGKILL", c.logsCommand(node)...)
		c.awaitHealthy(t)
		if after := runCommand(t, readPostmaster...); after != before {
			t.Errorf("PostgreSQL was restarted: %q, then %q", before, after)
		}
	})

	c.runStep(t, "stopped primary of a worker", func(t *testing.T) {
		node := c.findPrimary(t, 2)
		runCommand(t, compose("stop", node)...)
		log, code := runCommand(t, c.logsCommand(node)...), inspect(t, node, "{{.State.ExitCode}}")
		if code != "0" || !strings.Contains(log, "switched over to another node before shutdown") {
			t.Errorf("%s exited with status %s, or without a switchover", node, code)
		}
		runCommand(t, compose("start", node)...)
	})

	for group, role := range []string{"the coordinator", "a worker"} {
		c.runFaultStep(t, "killed primary of "+role, func(t *testing.T) {
			node := c.findPrimary(t, group)
			runCommand(t, compose("kill", node)...)
			eventually(t, func() error {
				v, err := c.describe("work2-1")
				if err == nil && (!v.Groups[group].Open || v.Groups[group].Primary == node) {
					return fmt.Errorf("no failover: %+v", v.Groups[group])
				}
				return err
			})
			runCommand(t, compose("start", node)...)
		})
	}

	c.runFaultStep(t, "down and up with new addresses", func(t *testing.T) {
		const address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
		before := inspect(t, "coord-1", address)
		runCommand(t, compose("down")...)
		runCommand(t, "podman", "network", "create", "occupies-the-former-subnet")
		runCommand(t, compose("up", "-d")...)
		if inspect(t, "coord-1", address) == before {
			t.Fatalf("coord-1 still has the address %s", before)
		}
	})

	c.runFaultStep(t, "deleted volume of a primary", func(t *testing.T) {
		node := c.findPrimary(t, 1)
		runCommand(t, compose("kill", node)...)
		runCommand(t, compose("rm", "--force", node)...)
		runCommand(t, "podman", "volume", "rm", "matriarch_"+node)
		runCommand(t, compose("up", "-d", "--no-recreate")...)
	})

	c.runFaultStep(t, "deleted volume of the first node, which starts alone", func(t *testing.T) {
		runCommand(t, compose("stop", "coord-1")...) // The other coordinators then have every commit.
		runCommand(t, compose("down")...)
		runCommand(t, "podman", "volume", "rm", "matriarch_coord-1")
		runCommand(t, compose("up", "-d", "coord-1")...)
		awaitOutput(t, "does not answer, and may belong to a cluster", c.logsCommand("coord-1")...)
		runCommand(t, compose("up", "-d", "--no-recreate")...)
	})

	c.runStep(t, "wrong configurations", func(t *testing.T) { testWrongConfigurations(t, c) })

	c.runStep(t, "change the declaration", func(t *testing.T) {
		declare(t, "settings: {postgresql_tls: off}")
		expectRefusal(t, "cannot change postgresql_tls", c.command("coord-1", "matriarch", "container", "wait")...)
		declare(t, "{parameters: {work_mem: 5MB}, backup: {enabled: true, name: shop}}")
		c.matriarch(t, "container", "wait")
		expectEqual(t, "work_mem", c.psql(t, 2, "app", "SHOW work_mem"), "5MB")
	})

	c.archiveAllRows(t, "shop", 3)
	runCommand(t, compose("down", "--timeout", "0")...)
	for _, node := range c.nodes {
		runCommand(t, "podman", "volume", "rm", "matriarch_"+node)
	}
	declare(t, "{restore: {from: shop}, backup: {enabled: true, name: shop2}}")
	runCommand(t, compose("up", "-d")...)
	c.id = ""
	c.awaitHealthy(t)
	c.runStep(t, "use the restored cluster", func(t *testing.T) { c.awaitBackups(t, "shop2", 3) })
}

// declare replaces the declaration of the Compose cluster.
func declare(t *testing.T, text string) {
	path := filepath.Join(os.Getenv("CONFIG_DIR"), "declaration.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
}

// testWrongConfigurations starts containers in the place of a stopped node. Each must fail, and none may change the
// volume of work2-2.
func testWrongConfigurations(t *testing.T, c *cluster) {
	runCommand(t, compose("stop", "work2-2")...)
	otherSecret := filepath.Join(os.Getenv("SANDBOX_DIR"), "other-secret")
	require.NoError(t, os.WriteFile(otherSecret, []byte(strings.Repeat("x", 32)), 0o644))
	dir := runCommand(t, "podman", "volume", "inspect", "--format", "{{.Mountpoint}}", "matriarch_work2-2")
	listFiles := []string{"find", dir, "-mindepth", "1", "-printf", `%p %s %C@\n`}
	before := runCommand(t, listFiles...)
	run := append(strings.Fields("podman run --rm --read-only --network matriarch_default --hostname work2-2 "+
		"-v matriarch_secrets:/secrets:ro -e MATRIARCH_CLUSTER_SECRET_FILE=/secrets/cluster-secret "+
		"-e MATRIARCH_GROUP=2 -e"), "MATRIARCH_PEERS="+strings.Join(c.nodes, ","))
	const ownVolume, emptyVolume = "-v matriarch_work2-2:/var/lib/matriarch", "-v /var/lib/matriarch"
	for _, tc := range []struct{ options, want string }{
		{"", "no volume is mounted"},
		{ownVolume + ":ro", "cannot write to the volume"},
		{ownVolume + " --user 0", "cannot run as user 0"},
		{ownVolume + " -e MATRIARCH_NAME=work2-1", "belongs to node work2-2"},
		{ownVolume + " -e MATRIARCH_GROUP=1", "was created with MATRIARCH_GROUP=2"},
		{ownVolume + " -e MATRIARCH_DATABASE=ap", "has changed from app to ap"},
		{ownVolume + " -e MATRIARCH_GRUOP=2", "unknown variable"},
		{ownVolume + " -e MATRIARCH_CLUSTER_SECRET_FILE=/missing", "no such file"},
		{emptyVolume + " -e MATRIARCH_GROUP=1", "is already a member"},
		{emptyVolume + " -v " + otherSecret + ":/other -e MATRIARCH_CLUSTER_SECRET_FILE=/other", "secret differs"},
	} {
		expectRefusal(t, tc.want, slices.Concat(run, strings.Fields(tc.options), []string{image})...)
	}
	if runCommand(t, listFiles...) != before {
		t.Error("a refused container has changed the volume")
	}
	runCommand(t, compose("start", "work2-2")...)
}

func TestSecondSiteInCompose(t *testing.T) {
	requirePlatform(t, "compose")
	override := filepath.Join(t.TempDir(), "override.yaml")
	const variables = "MATRIARCH_CITUS: 'false', MATRIARCH_PEERS: coord-1 coord-2"
	const text = "services:\n  coord-1: {environment: {" + variables + "}}\n" +
		"  coord-2: {environment: {" + variables + ", MATRIARCH_SITE: b}}\n"
	require.NoError(t, os.WriteFile(override, []byte(text), 0o600))
	compose := withPrefix(compose("-f", override)...)
	defer tryCommand(compose("down", "--volumes", "--timeout", "0")...)
	runCommand(t, compose("up", "-d", "coord-1", "coord-2")...)
	atSiteB := withPrefix("podman", "exec", containerName("coord-2"), "matriarch")
	eventually(t, func() error { _, err := tryCommand(atSiteB("container", "check-ready")...); return err })
	awaitOutput(t, "would promote", atSiteB("site", "status")...)
	runCommand(t, compose("stop", "--timeout", "0", "coord-1")...)
	runCommand(t, atSiteB("site", "failover", "--yes")...)
	runCommand(t, atSiteB("psql", "--", "-c", "CREATE TABLE written_at_b ()")...)
}
