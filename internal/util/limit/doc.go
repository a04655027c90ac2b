// Package limit bounds the connections, concurrent work and bytes that one client or program can cause.
//
// The package provides only the mechanisms. Its callers choose the limits, and docs/internals/security.md lists them.
package limit
