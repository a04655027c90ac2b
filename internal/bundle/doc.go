// Package bundle collects what remote support needs in one archive. An operator can fetch a bundle, so it must hold
// nothing that gives a higher role or access to the database.
//
// Structured data shows only the parameter values that a viewer may see (package authz). Entries of PostgreSQL's log
// end where they begin to quote a value. Finally, every file passes through a Redactor.
//
// The package never changes anything, and never calls another host.
package bundle
