// Package containers tests the container image, the Compose file and the Helm chart with real container runtimes.
// `make compose-test` and `make kubernetes-test` run the tests through run.sh, which provides those runtimes.
package containers
