// Package admin declares the RPCs that operators send to nodes, and has the client that sends them.
//
// Each RPC is one value in calls.go, with its timeout and its permission rules. The command line sends RPCs through a
// Client, which authenticates with the host's node certificate or with a user's key. The REST API and the web page send
// them through the Node on which they run. Most handlers are in the packages below internal/node.
//
// The package decides nothing about the cluster, and neither connects to PostgreSQL nor controls a process.
package admin
