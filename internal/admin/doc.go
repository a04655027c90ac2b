// Package admin carries what operators ask for: requests, the calls between hosts, and the client that makes them.
//
// A node registers the calls with Register. The command line opens a Client with the node's own certificate and asks any node, or with a user's
// key. Package authz decides who may make each call.
//
// Invariants: one Request carries exactly one command, and only commands that operators may give.
//
// It must never decide anything about the cluster, nor touch PostgreSQL or a process.
package admin
