// Package limit bounds the connections, concurrent work and bytes that one client or program can cause.
//
// The package has mechanisms only. Its callers choose the numbers, and docs/security.md lists them.
package limit
