// Package bundle creates support bundles: archives of logs, settings and status for remote diagnosis. A user with the
// operator role can fetch a bundle, so a bundle must contain nothing that grants a higher role or access to the
// database.
//
// Secrets are removed in three ways. Structured data contains only the parameter values that the viewer role may see
// (package authz). Each entry of PostgreSQL's log is truncated where it begins to quote a value. Finally, every file
// passes through a Redactor.
//
// The package itself never changes the host, and never fetches data from another host. The doctor's probes, whose
// report a bundle contains, write a temporary file and may test connections to other nodes.
package bundle
