// Package doctor examines a host before or after it becomes a node, and reports problems with their remedies.
//
// Gather collects the facts, and Examine derives the findings. Examine is a pure table of checks, so each check can be
// tested with invented facts.
//
// Nothing on the host is changed, except for a temporary file in each directory whose fsync is timed. Every probe has a
// timeout. Every finding that is not ok has a remedy.
//
// The package must never repair, start or stop anything, nor show a secret.
package doctor
