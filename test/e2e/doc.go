// Package e2e tests the built binary from outside, with real PostgreSQL servers. The tests check what operators and
// clients observe when processes die, freeze, restart or send false information.
//
// Every test has its own cluster. By default, as many tests run in parallel as there are processors.
package e2e
