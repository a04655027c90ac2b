// Package citusjob does a node's work on Citus, except for the leader's reconciliation of the metadata. It answers
// the operators' RPCs, starts a rebalance after a join, and closes connections to former primaries. It also reports
// the versions of Citus, and updates the extensions in an upgrade.
package citusjob
