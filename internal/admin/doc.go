// Package admin declares the calls that operators make on nodes, and has the client that makes them.
//
// Each call is one value in calls.go, with its timeout and its permission rules. The command line sends calls through a
// Client, with the host's node certificate or with a user's key. The REST API and the web page send them through the
// Node on which they run. The handlers are in the packages below internal/node.
//
// The package decides nothing about the cluster, and touches neither PostgreSQL nor a process.
package admin
