// Package page tests the web page in a real Chromium, against an in-memory cluster. 'make test' checks one state of the
// cluster, and 'make test-full' checks every page in every state.
//
// These tests do not need PostgreSQL. The tests in test/e2e cover the web page of a real cluster.
package page
