package containers

import (
	"strings"
	"testing"
)

const chart = "deploy/helm/matriarch"

// TestChart needs Helm but no Kubernetes, so it runs together with the Compose test.
func TestChart(t *testing.T) {
	requirePlatform(t, "compose")
	render := withPrefix("helm", "template", "shop", chart, "--set")
	for values, want := range map[string]string{
		"workers.groups=3":                          "shop-work3-1.shop-nodes.default.svc.cluster.local",
		"citus=false,workers.groups=0":              "name: shop-db",
		"serviceMonitor.enabled=true":               "kind: ServiceMonitor",
		"antiAffinity.required=true":                "requiredDuringScheduling",
		"backup.enabled=true,backup.configSecret=s": "backup=pgbackrest",
		"existingSecret=mine":                       `secretName: "mine"`,
	} {
		runCommand(t, "helm", "lint", "--strict", chart, "--set", values)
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
	} {
		expectRefusal(t, want, render(values)...)
	}
}
