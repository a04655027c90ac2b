package containers

import (
	"encoding/base64"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const chart = "deploy/helm/matriarch"

// TestChart needs Helm but no Kubernetes, so it runs together with the Compose test.
func TestChart(t *testing.T) {
	requirePlatform(t, "compose")
	render := withPrefix("helm", "template", "shop", chart, "--set", "existingSecret=s", "--set")
	for values, want := range map[string]string{
		"workers.groups=3":                          "shop-work3-1.shop-nodes.default.svc.cluster.local",
		"citus=false,workers.groups=0":              "name: shop-db",
		"serviceMonitor.enabled=true":               "kind: ServiceMonitor",
		"antiAffinity.required=true":                "requiredDuringScheduling",
		"backup.enabled=true,backup.configSecret=s": "enabled: true",
		"coordinator.replicas=1,workers.groups=0":   "replicas: 1",
		"parameters.work_mem=null":                  "parameters: {}",
		"workers.walStorage.size=2Gi":               "storage: 2Gi",
		"serviceAccount.name=team":                  `serviceAccountName: "team"`,
		"existingSecret=mine":                       `secretName: "mine"`,
		"checkPeers=false":                          "before-hook-creation,hook-succeeded,hook-failed",
		"appUser=shop":                              `MATRIARCH_MIGRATION_USER, value: "migrator"`,
	} {
		runCommand(t, "helm", "lint", "--strict", chart, "--set", "existingSecret=s,"+values)
		if !strings.Contains(runCommand(t, render(values)...), want) {
			t.Errorf("%s: the manifests do not contain %q", values, want)
		}
	}
	for values, want := range map[string]string{
		"worker.groups=3":                         "worker",
		"workers.replicas=0":                      "replicas",
		"citus=false":                             "workers.groups must be 0",
		"backup.enabled=true":                     "backup.configSecret",
		"coordinator.replicas=2,workers.groups=0": "at least three pods",
		"existingSecret=":                         "set existingSecret",
		"restore.from=old":                        "backup.configSecret",
		"restore.to=latest":                       "need restore.from",
		"databases={shop,shop}":                   "databases",
		"hba={all all trust}":                     "hba",
		"coordinator.storage.size=":               "size",
		"migrationUser=":                          "set migrationUser=migrator",
		"migrationUser=null":                      "set migrationUser=migrator", // as with --reuse-values after 0.2.0
		"migrationUser=app":                       "must differ from appUser",
		"migrationUser=postgres":                  "migrationUser: the role name postgres is reserved",

		"backup.enabled=true,backup.configSecret=s,restore.from=shop": "set backup.name to a new name",
	} {
		expectRefusal(t, want, render(values)...)
	}
}

func TestChartURIs(t *testing.T) {
	requirePlatform(t, "compose")
	manifests := runCommand(t, "helm", "template", "shop", chart, "--set",
		"existingSecret=s,database=my shop,coordinator.replicas=2")
	const domain = ".shop-nodes.default.svc.cluster.local"
	for key, want := range map[string]string{
		"sidecar-uri": "postgresql://app@localhost:6432/my%20shop",
		"gateway-uri": "postgresql://app@localhost:6432/my%20shop?sslmode=require",
		"uri": "postgresql://app@shop-primary.default,shop-coord-0" + domain + ",shop-coord-1" + domain +
			"/my%20shop?port=6432&sslmode=require&connect_timeout=4" +
			"&keepalives_idle=1&keepalives_interval=1&keepalives_count=4&tcp_user_timeout=5000",
	} {
		match := regexp.MustCompile(` ` + key + `: "(.*)"`).FindStringSubmatch(manifests)
		require.NotNil(t, match, key)
		uri, err := base64.StdEncoding.DecodeString(match[1])
		require.NoError(t, err, key)
		require.Equal(t, want, string(uri))
		_, err = url.Parse(string(uri))
		require.NoError(t, err, key)
	}
}
