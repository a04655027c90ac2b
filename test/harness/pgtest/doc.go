// Package pgtest runs real PostgreSQL servers for the tests of pgmanager and its packages, and says which PostgreSQL
// all tests use. Product code must not import it.
package pgtest
