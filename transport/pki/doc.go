// Package pki creates and checks the cluster's credentials: its certificate authority, the certificates of nodes and
// of their PostgreSQL servers, revocation lists, and join tokens. It reads no files and opens no connections.
package pki
