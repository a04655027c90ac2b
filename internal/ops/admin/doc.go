// Package admin has the client with which operators send RPCs, and declares the RPCs that belong to no single feature.
// Package handlers implements those.
//
// An RPC is one value, with its timeout and its permission rules. The command line sends RPCs through a
// Client, which authenticates with the host's node certificate or with a user's key. The REST API and the web page send
// them through the Node on which they run.
//
// The package decides nothing about the cluster, and neither connects to PostgreSQL nor controls a process.
package admin
