package containers

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"matriarch/internal/view"
)

var (
	kubectl = withPrefix("kubectl")
	upgrade = withPrefix("helm", "upgrade", "shop", chart, "--reuse-values", "--wait", "--timeout", "9m", "--set")
)

// testValues fit the chart to a small machine, whose DNS caches answers for 5 s.
const testValues = "image.tag=local,dnsCacheSeconds=5,coordinator.resources.requests.memory=64Mi," +
	"workers.resources.requests.memory=64Mi"

const backupObjects = `
apiVersion: v1
kind: Secret
metadata: {name: backup}
stringData: {pgbackrest.conf: "[global]\nrepo1-path=/backup\ncompress-type=lz4\n"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backup}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
`

// prepareBackups creates a backup repository, and returns the chart's values that use it.
func prepareBackups(t *testing.T) string {
	runCommand(t, "sh", "-c", `printf %s "$0" | kubectl apply -f -`, backupObjects)
	return "backup.enabled=true,backup.configSecret=backup,backup.existingClaim=backup"
}

func findService(t *testing.T, name string) string {
	return runCommand(t, kubectl("get", "service", name, "-o", "jsonpath={.spec.clusterIP}:{.spec.ports[0].port}")...)
}

// installChart installs a release into a namespace that enforces the restricted Pod Security Standard.
func installChart(t *testing.T, release, values string, pods ...string) *cluster {
	c := &cluster{
		nodes:       pods,
		execPrefix:  func(node string) []string { return kubectl("exec", node, "--") },
		logsCommand: func(node string) []string { return kubectl("logs", node) },
	}
	t.Cleanup(func() {
		c.saveLogs()
		tryCommand("helm", "uninstall", release)
		tryCommand(kubectl("delete", "pods", "--all", "--grace-period", "1", "--wait=false")...)
	})
	began := time.Now()
	runCommand(t, "helm", "install", release, chart, "--set", testValues, "--set", values)
	c.awaitHealthy(t)
	t.Logf("healthy %.1f s after 'helm install'", time.Since(began).Seconds())
	c.awaitReadyPods(t)
	c.primary = findService(t, release+"-primary")
	awaitOutput(t, "accepting connections", "pg_isready", "-d", "postgres://"+c.primary)
	return c
}

func (c *cluster) awaitReadyPods(t *testing.T) {
	eventually(t, func() error {
		_, err := tryCommand(append(kubectl("wait", "--for", "condition=Ready", "pod"), c.nodes...)...)
		return err
	})
}

func TestKubernetes(t *testing.T) {
	requirePlatform(t, "kubernetes")
	c := installChart(t, "shop", "citus=true", "shop-coord-0", "shop-coord-1", "shop-coord-2", "shop-work1-0",
		"shop-work1-1", "shop-work2-0", "shop-work2-1")
	c.createTable(t)

	c.runStep(t, "services", func(t *testing.T) {
		for service, want := range map[string]string{"primary": "f|f", "workers": "t|f", "standbys": "f|t"} {
			const sql = "SELECT groupid > 0, pg_is_in_recovery() FROM pg_dist_local_group"
			if got := c.query(t, findService(t, "shop-"+service), sql); got != want {
				t.Errorf("Service %s: is worker|is standby = %s, want %s", service, got, want)
			}
		}
		runCommand(t, c.command(c.nodes[3], "psql", "-c", "SELECT", "host=shop-primary user=app sslmode=verify-full "+
			"sslrootcert=/var/lib/matriarch/node/pg/tls/ca.crt password="+c.password)...)
		expectRefusal(t, "No such file", c.command(c.nodes[0], "ls", "/var/run/secrets/kubernetes.io")...)
	})

	c.checkSwitchoversKeepSessions(t)

	c.runStep(t, "delete the primary's pod", func(t *testing.T) {
		runCommand(t, kubectl("delete", "pod", c.findPrimary(t, 0))...)
	})

	c.runStep(t, "delete the primary's pod without grace", func(t *testing.T) {
		runCommand(t, kubectl("delete", "pod", c.findPrimary(t, 0), "--grace-period", "0", "--force")...)
	})

	c.runStep(t, "delete all pods", func(t *testing.T) { runCommand(t, kubectl("delete", "pods", "--all")...) })

	c.runStep(t, "delete all pods without grace, and apply fsGroup again", func(t *testing.T) {
		volumes, _ := filepath.Glob(filepath.Join(os.Getenv("SANDBOX_DIR"), "kubernetes/volumes/*"))
		runCommand(t, append([]string{"chmod", "g-s"}, volumes...)...) // The kubelet then changes all modes.
		runCommand(t, kubectl("delete", "pods", "--all", "--grace-period", "0", "--force")...)
	})

	c.runStep(t, "delete the first pod and its volume", func(t *testing.T) {
		runCommand(t, kubectl("delete", "pvc/data-shop-coord-0", "pod/shop-coord-0")...)
		awaitOutput(t, `"was_member_before":true`, c.logsCommand("shop-coord-0")...)
	})

	c.runStep(t, "roll a new image, and enable backups", func(t *testing.T) {
		countFailovers := func() int {
			return strings.Count(c.matriarch(t, "history"), " "+string(view.Unplanned)+" ")
		}
		before := countFailovers()
		runCommand(t, upgrade("image.tag=next,"+prepareBackups(t))...)
		if countFailovers() != before {
			t.Errorf("want failovers only from the earlier steps:\n%s", c.matriarch(t, "history"))
		}
		images := runCommand(t, kubectl("get", "pods", "-o", "jsonpath={.items[*].spec.containers[0].image}")...)
		if strings.Contains(images, ":local") {
			t.Errorf("some pods have the old image: %s", images)
		}
	})

	c.runStep(t, "add a worker group and a coordinator", func(t *testing.T) {
		listUIDs := append(kubectl("get", "pods", "-o", "jsonpath={.items[*].metadata.uid}"), c.nodes...)
		before := runCommand(t, listUIDs...)
		runCommand(t, upgrade("workers.groups=3,coordinator.replicas=4")...)
		if runCommand(t, listUIDs...) != before {
			t.Error("existing pods were replaced")
		}
		c.nodes = append(c.nodes, "shop-coord-3", "shop-work3-0", "shop-work3-1")
		c.grantAccessWithStandIn(t, 3)
		c.matriarch(t, "citus", "rebalance", "--watch", "--yes")
		if c.query(t, c.primary, "SELECT count(*) FROM pg_dist_placement WHERE groupid = 3") == "0" {
			t.Error("the new group has no shards")
		}
		awaitOutput(t, "Group 3 can be restored", c.command(c.nodes[0], "matriarch", "backup", "list")...)
	})

	c.runStep(t, "remove a worker group", func(t *testing.T) {
		expectRefusal(t, "cannot drop group 3", upgrade("workers.groups=2")...)
		expectRefusal(t, "cannot drop node shop-coord-3", upgrade("coordinator.replicas=3")...)
		c.matriarch(t, "citus", "drain", "3", "--watch", "--yes")
		c.matriarch(t, "citus", "remove-group", "3", "--yes")
		standby, primary := "shop-work3-0", c.findPrimary(t, 3)
		if primary == standby {
			standby = "shop-work3-1"
		}
		c.matriarch(t, "remove", standby, "--yes")
		c.matriarch(t, "remove", primary, "--yes")
		awaitOutput(t, "was removed from the cluster, and its data remains", c.logsCommand(standby)...)
		runCommand(t, upgrade("workers.groups=2")...)
		c.nodes = c.nodes[:len(c.nodes)-2]
	})
}

func TestKubernetesWithoutCitus(t *testing.T) {
	requirePlatform(t, "kubernetes")
	values := "citus=false,workers.groups=0," + prepareBackups(t)
	c := installChart(t, "plain", values, "plain-db-0", "plain-db-1", "plain-db-2")
	c.password = runCommand(t, c.command(c.nodes[0], "cat", "/etc/matriarch/secrets/app-password")...)
	c.query(t, c.primary, "CREATE TABLE numbers (n bigint PRIMARY KEY)")
	c.runStep(t, "kill the primary's container", func(t *testing.T) {
		const path = "jsonpath={.status.containerStatuses[0].containerID}"
		_, id, _ := strings.Cut(runCommand(t, kubectl("get", "pod", c.findPrimary(t, 0), "-o", path)...), "://")
		runCommand(t, "ctr", "-n", "k8s.io", "tasks", "kill", "--signal", "SIGKILL", id)
		// The kubelet restarts the container at once. The failover must still not wait for the lease to expire.
		c.awaitHealthy(t)
		if history := c.matriarch(t, "history"); !strings.Contains(history, "revoked") {
			t.Errorf("there was no early failover:\n%s", history)
		}
	})
	c.runStep(t, "roll a new role and a setting", func(t *testing.T) {
		runCommand(t, "helm", "upgrade", "plain", chart, "--reuse-values", "--wait", "--set",
			"appUser=second,settings.backup_at=04:56")
		awaitOutput(t, "second", c.command(c.nodes[0], "matriarch", "psql", "--", "-c", `\du`)...)
		awaitOutput(t, "04:56", c.command(c.nodes[0], "matriarch", "config", "show")...)
	})
}
