// Package monitoring has no code. Its tests check the alert rules and the dashboard in this directory: each alert names
// an existing runbook, and each query uses only metrics and labels that a node exports or that Prometheus adds.
package monitoring
