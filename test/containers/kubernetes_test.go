package containers

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var (
	kubectl = withPrefix("kubectl")
	upgrade = withPrefix("helm", "upgrade", "shop", chart, "--reuse-values", "--wait", "--timeout", "9m", "--set")
)

// testValues fit the chart to a small machine, whose DNS caches answers for 5 s. A pod that would wait for all of
// stopWaitSeconds fails the test.
const testValues = "image.tag=local,dnsCacheSeconds=5,stopWaitSeconds=3600," +
	"coordinator.resources.requests.memory=64Mi,workers.resources.requests.memory=64Mi"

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

// sidecarPod is an application with the sidecar of docs/guide/kubernetes.md. It runs one query, and exits.
const sidecarPod = `
apiVersion: v1
kind: Pod
metadata: {name: application}
spec:
  restartPolicy: OnFailure
  initContainers:
    - name: gateway
      image: ` + image + `
      args: [gateway, --ca, /ca/ca.crt, --port, "6432", shop-proxies]
      volumeMounts: [{name: ca, mountPath: /ca}]
      restartPolicy: Always
      securityContext: &restricted
        runAsNonRoot: true
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
        seccompProfile: {type: RuntimeDefault}
  containers:
    - name: app
      image: ` + image + `
      command: [psql, -c, SELECT count(*) FROM numbers, "$(DATABASE_URL)"]
      env:
        - {name: DATABASE_URL, valueFrom: {secretKeyRef: {name: shop-connection, key: sidecar-uri}}}
        - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: shop-secrets, key: app-password}}}
      securityContext: *restricted
  volumes: [{name: ca, configMap: {name: shop-ca}}]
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
	})
	helmInstall(t, release, values)
	c.awaitNewRelease(t, release)
	return c
}

func helmInstall(t *testing.T, release, values string) {
	runCommand(t, "helm", "install", release, chart, "--set", testValues, "--set", values)
}

// awaitNewRelease waits until the pods form a new cluster, and reads its address and password.
func (c *cluster) awaitNewRelease(t *testing.T, release string) {
	began := time.Now()
	c.id = ""
	c.awaitHealthy(t)
	t.Logf("release %s is healthy after %.1f s", release, time.Since(began).Seconds())
	c.awaitReadyPods(t)
	c.primary = findService(t, release+"-primary")
	c.password = readSecret(t, release+"-secrets", "app-password")
	awaitOutput(t, "accepting connections", "pg_isready", "-d", "postgres://"+c.primary)
}

func readSecret(t *testing.T, name, key string) string {
	template := fmt.Sprintf("go-template={{index .data %q | base64decode}}", key)
	return runCommand(t, kubectl("get", "secret", name, "-o", template)...)
}

// loseRelease deletes a release with its volumes and its Secret.
func loseRelease(t *testing.T, release string) {
	began := time.Now()
	runCommand(t, "helm", "uninstall", release)
	runCommand(t, kubectl("delete", "pods,pvc,secrets", "-l", "app.kubernetes.io/instance="+release)...)
	t.Logf("release %s is gone after %.1f s", release, time.Since(began).Seconds())
}

// expectSamePods runs change, which must not replace a pod or restart a container.
func (c *cluster) expectSamePods(t *testing.T, change func()) {
	const path = "jsonpath={.items[*].status.containerStatuses[*].containerID}"
	list := append(kubectl("get", "pods", "-o", path), c.nodes...)
	before := runCommand(t, list...)
	change()
	expectEqual(t, "the containers", runCommand(t, list...), before)
}

func (c *cluster) awaitReadyPods(t *testing.T) {
	eventually(t, func() error {
		_, err := tryCommand(append(kubectl("wait", "--for", "condition=Ready", "pod"), c.nodes...)...)
		return err
	})
}

// checkStandbysHaveNoCitusDaemon must run before a client uses a standby. The first session in a database starts Citus'
// maintenance daemon, which can block replay while it waits for a pod that has vanished.
func (c *cluster) checkStandbysHaveNoCitusDaemon(t *testing.T) {
	const sql = `SELECT count(*) FROM pg_stat_activity WHERE pg_is_in_recovery() AND datname = 'app'`
	for _, node := range c.nodes {
		expectEqual(t, "processes in database app on standby "+node,
			c.matriarch(t, "psql", "--node", node, "postgres", "--", "-Atc", sql), "0")
	}
}

func TestKubernetes(t *testing.T) {
	requirePlatform(t, "kubernetes")
	const values = "workers.walStorage.size=1Gi,initSQL=CREATE TABLE starts (n int); " +
		`SELECT create_distributed_table('starts'\, 'n'\, shard_count => 2); INSERT INTO starts VALUES (1)`
	c := installChart(t, "shop", values, "shop-coord-0", "shop-coord-1", "shop-coord-2", "shop-work1-0",
		"shop-work1-1", "shop-work2-0", "shop-work2-1")
	c.createTable(t)
	c.checkStandbysHaveNoCitusDaemon(t)

	c.runStep(t, "services", func(t *testing.T) {
		for service, want := range map[string]string{"primary": "f|f", "workers": "t|f", "standbys": "f|t"} {
			const sql = "SELECT groupid > 0, pg_is_in_recovery() FROM pg_dist_local_group"
			if got := c.query(t, findService(t, "shop-"+service), sql); got != want {
				t.Errorf("Service %s: is worker|is standby = %s, want %s", service, got, want)
			}
		}
		runCommand(t, c.command(c.nodes[3], "psql", "-c", "SELECT", "host=shop-primary user=app sslmode=verify-full "+
			"sslrootcert=/var/lib/matriarch/node/pg/tls/ca.crt password="+c.password)...)
		uri := readSecret(t, "shop-connection", "uri") + "&password=" + c.password
		const unanswered = "10.200.255.254" // A Service that leads to a lost node does not answer either.
		for _, uri := range []string{uri, strings.Replace(uri, "shop-primary.default", unanswered, 1)} {
			runCommand(t, c.command(c.nodes[3], "psql", "-c", "SELECT count(*) FROM numbers", uri)...)
		}
		expectRefusal(t, "No such file", c.command(c.nodes[0], "ls", "/var/run/secrets/kubernetes.io")...)
	})

	c.runStep(t, "sidecar", func(t *testing.T) {
		ca := runCommand(t, c.command(c.nodes[0], "cat", "/var/lib/matriarch/node/pg/tls/ca.crt")...)
		runCommand(t, kubectl("create", "configmap", "shop-ca", "--from-literal", "ca.crt="+ca+"\n")...)
		runCommand(t, "sh", "-c", `printf %s "$0" | kubectl apply -f -`, sidecarPod)
		awaitOutput(t, "Succeeded", kubectl("get", "pod", "application", "-o", "jsonpath={.status.phase}")...)
		runCommand(t, kubectl("delete", "pod/application", "configmap/shop-ca")...)
	})

	c.checkSwitchoversKeepSessions(t)

	c.runStep(t, "delete the primary's pod", func(t *testing.T) {
		runCommand(t, kubectl("delete", "pod", c.findPrimary(t, 0))...)
	})

	c.runFaultStep(t, "delete the primary's pod without grace", func(t *testing.T) {
		runCommand(t, kubectl("delete", "pod", c.findPrimary(t, 0), "--grace-period", "0", "--force")...)
	})

	c.runStep(t, "delete all pods", func(t *testing.T) { runCommand(t, kubectl("delete", "pods", "--all")...) })

	c.runFaultStep(t, "delete all pods without grace, and apply fsGroup again", func(t *testing.T) {
		volumes, _ := filepath.Glob(filepath.Join(os.Getenv("SANDBOX_DIR"), "kubernetes/volumes/*"))
		runCommand(t, append([]string{"chmod", "g-s"}, volumes...)...) // The kubelet then changes all modes.
		runCommand(t, kubectl("delete", "pods", "--all", "--grace-period", "0", "--force")...)
	})

	c.runStep(t, "delete the first pod and its volume", func(t *testing.T) {
		runCommand(t, kubectl("delete", "pvc/data-shop-coord-0", "pod/shop-coord-0")...)
		awaitOutput(t, `"was_member_before":true`, c.logsCommand("shop-coord-0")...)
	})

	c.runStep(t, "roll a new image, and enable backups", func(t *testing.T) {
		runCommand(t, upgrade("image.tag=next,"+prepareBackups(t))...)
		images := runCommand(t, kubectl("get", "pods", "-o", "jsonpath={.items[*].spec.containers[0].image}")...)
		if strings.Contains(images, ":local") {
			t.Errorf("some pods have the old image: %s", images)
		}
	})

	c.checkDeclaredValues(t)
	c.checkPasswordChange(t)

	c.runStep(t, "add a worker group and a coordinator", func(t *testing.T) {
		c.expectSamePods(t, func() { runCommand(t, upgrade("workers.groups=3,coordinator.replicas=4")...) })
		c.nodes = append(c.nodes, "shop-coord-3", "shop-work3-0", "shop-work3-1")
		c.grantAccessWithStandIn(t, 3)
		c.matriarch(t, "citus", "rebalance", "--watch", "--yes")
		if c.query(t, c.primary, "SELECT count(*) FROM pg_dist_placement WHERE groupid = 3") == "0" {
			t.Error("the new group has no shards")
		}
		c.queryThroughGroup(t, 3)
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

	c.runStep(t, "enlarge the volumes", func(t *testing.T) {
		const selector = "app.kubernetes.io/instance=shop,app.kubernetes.io/component=coordinator"
		expectRefusal(t, "Enlarge a volume", upgrade("coordinator.storage.size=20Gi")...)
		c.expectSamePods(t, func() {
			for i := range 4 {
				runCommand(t, kubectl("patch", "pvc", fmt.Sprint("data-shop-coord-", i), "-p",
					`{"spec":{"resources":{"requests":{"storage":"20Gi"}}}}`)...)
			}
			runCommand(t, kubectl("delete", "statefulset", "shop-coord", "--cascade=orphan")...)
			runCommand(t, upgrade("coordinator.storage.size=20Gi")...)
		})
		sizes := runCommand(t, kubectl("get", "pvc", "-l", selector, "-o", "jsonpath={..requests.storage}")...)
		expectEqual(t, "the claims", sizes, "20Gi 20Gi 20Gi 20Gi")
	})

	c.archiveAllRows(t, "shop", 3)
	loseRelease(t, "shop")
	c.nodes = c.nodes[:7]
	helmInstall(t, "shop", values+","+prepareBackups(t))
	awaitOutput(t, "the repository has backups named shop", c.logsCommand(c.nodes[0])...)
	runCommand(t, upgrade("restore.from=shop,backup.name=shop2")...)
	c.awaitNewRelease(t, "shop")
	c.runStep(t, "use the restored cluster", func(t *testing.T) {
		expectEqual(t, "runs of initSQL", c.psql(t, 0, "app", "SELECT count(*) FROM starts"), "1")
		c.queryThroughGroup(t, 2)
		for _, pod := range c.nodes[3:] {
			wal := runCommand(t, c.command(pod, "realpath", "/var/lib/matriarch/node/pgdata/pg_wal")...)
			if !strings.HasPrefix(wal, "/var/lib/matriarch-wal/") {
				t.Errorf("%s has its WAL in %s", pod, wal)
			}
		}
		c.awaitBackups(t, "shop2", 3)
	})
}

// queryThroughGroup runs a distributed query as the application, on the primary of a group.
func (c *cluster) queryThroughGroup(t *testing.T, group int) {
	address := runCommand(t, kubectl("get", "pod", c.findPrimary(t, group), "-o", "jsonpath={.status.podIP}")...)
	c.query(t, address, "SELECT count(*) FROM numbers")
}

func (c *cluster) checkDeclaredValues(t *testing.T) {
	const show = "SELECT current_setting('max_connections'), current_setting('work_mem')"
	c.runStep(t, "declare parameters, rules, a database and an extension", func(t *testing.T) {
		c.expectSamePods(t, func() {
			runCommand(t, upgrade("parameters.max_connections=120,workerParameters.work_mem=6MB,"+
				"parameters.shared_preload_libraries=pg_stat_statements,extensions={pg_stat_statements},"+
				"databases={reports},hba={host postgres app all reject,default}")...)
		})
		for group, want := range []string{"120|4MB", "120|6MB", "120|6MB"} {
			expectEqual(t, "parameters", c.psql(t, group, "app", show), want)
		}
		c.migrate(t, "reports", "CREATE TABLE calls AS SELECT calls FROM pg_stat_statements")
		connect := withPrefix("psql", "-c", "DELETE FROM calls")
		server := fmt.Sprintf("postgres://app:%s@%s/", c.password, c.primary)
		runCommand(t, connect(server+"reports")...)
		expectRefusal(t, "pg_hba.conf rejects", connect(server+"postgres")...)
	})
	c.runStep(t, "declare bad values, and remove a value", func(t *testing.T) {
		for value, want := range map[string]string{
			"parameters.work_mem=much": "cannot set work_mem", "settings.ttl=soon": "invalid value for ttl",
			"extensions={missing}": "does not have the extensions",
		} {
			expectRefusal(t, want, upgrade("workerParameters.work_mem=7MB,"+value)...)
		}
		runCommand(t, kubectl("delete", "pod", "shop-coord-1")...) // A pod must start despite the bad value.
		c.awaitHealthy(t)
		expectEqual(t, "parameters", c.psql(t, 1, "app", show), "120|6MB")
		runCommand(t, "helm", "upgrade", "shop", chart, "--reset-then-reuse-values", "--wait", "--set",
			"workerParameters.work_mem=null") // With --reuse-values, Helm ignores a null.
		expectEqual(t, "parameters", c.psql(t, 1, "app", show), "120|4MB")
	})
}

func (c *cluster) checkPasswordChange(t *testing.T) {
	const isStored = "SELECT authinfo ~ 'second' FROM pg_dist_authinfo WHERE rolename = 'app'"
	c.runStep(t, "change the password", func(t *testing.T) {
		former := fmt.Sprintf("postgres://app:%s@%s/app", c.password, c.primary)
		c.password = "second"
		runCommand(t, kubectl("patch", "secret", "shop-secrets", "-p", `{"stringData":{"app-password":"second"}}`)...)
		awaitOutput(t, c.password, c.command(c.nodes[0], "cat", "/etc/matriarch/secrets/app-password")...)
		c.matriarch(t, "container", "wait")
		expectRefusal(t, "password authentication failed", "psql", former, "-c", "SELECT")
		for group := range 3 {
			c.queryThroughGroup(t, group)
			expectEqual(t, "the other database has the password", c.psql(t, group, "reports", isStored), "t")
		}
	})
	c.runStep(t, "repair a stored password", func(t *testing.T) {
		c.psql(t, 1, "app", "UPDATE pg_dist_authinfo SET authinfo = 'password=wrong' WHERE rolename = 'app'")
		awaitOutput(t, "t", c.command(c.nodes[0], "matriarch", "psql", "--group", "1", "--", "-Atc", isStored)...)
	})
}

func TestKubernetesWithoutCitus(t *testing.T) {
	requirePlatform(t, "kubernetes")
	values := "citus=false,workers.groups=0," + prepareBackups(t)
	c := installChart(t, "plain", values, "plain-db-0", "plain-db-1", "plain-db-2")
	expectEqual(t, "preloaded libraries", c.psql(t, 0, "app", "SHOW shared_preload_libraries"), "")
	c.awaitBackups(t, "plain", 1)
	c.migrate(t, "app", "CREATE TABLE numbers (n bigint PRIMARY KEY)")
	c.runFaultStep(t, "kill the primary's container", func(t *testing.T) {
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
	c.runStep(t, "scale to zero and back", func(t *testing.T) {
		began := time.Now()
		runCommand(t, kubectl("scale", "statefulset", "plain-db", "--replicas", "0")...)
		awaitOutput(t, "0 pods", kubectl("get", "pods", "-l", "app.kubernetes.io/instance=plain", "-o",
			"go-template={{len .items}} pods")...)
		t.Logf("all pods are gone after %.1f s", time.Since(began).Seconds())
		runCommand(t, kubectl("scale", "statefulset", "plain-db", "--replicas", "3")...)
	})

	target := c.query(t, c.primary, "SELECT now()")
	c.query(t, c.primary, "DELETE FROM numbers")
	c.archiveAllRows(t, "plain", 1)
	loseRelease(t, "plain")
	c.nodes = c.nodes[:1]
	helmInstall(t, "plain", values+",coordinator.replicas=1,backup.enabled=false,restore.from=plain,restore.to="+target+
		",parameters.shared_buffers=20MB,serviceAccount.create=true,podLabels.team=shop,"+
		"extraEnv[0].name=EXTRA,extraEnv[0].value=/extra,extraVolumes[0].name=extra,"+
		"extraVolumeMounts[0].name=extra,extraVolumeMounts[0].mountPath=/extra")
	c.awaitNewRelease(t, "plain")
	c.runStep(t, "use a single instance that was restored to a time", func(t *testing.T) {
		expectEqual(t, "shared_buffers", c.query(t, c.primary, "SHOW shared_buffers"), "20MB")
		runCommand(t, c.command(c.nodes[0], "sh", "-c", "touch $EXTRA/file")...)
		account := runCommand(t, kubectl("get", "pods", "-l", "team=shop", "-o", "jsonpath={..serviceAccountName}")...)
		expectEqual(t, "the service account", account, "plain")
	})
}
