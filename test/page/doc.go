// Package page tests the web page in a real Chromium, against a cluster in memory.
//
// Called by: make test, and make soak for every page in every state.
//
// It must never need PostgreSQL: test/e2e has the page of a real cluster.
package page
