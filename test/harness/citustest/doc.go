// Package citustest starts PostgreSQL servers with the Citus extension for the tests of package citus and its
// subpackages. The extension is real Citus if that is installed, and the stand-in otherwise.
package citustest
