// Package sqlscan finds the names of custom parameters, such as app.tenant, in SQL text. PostgreSQL does not list these
// parameters, but returns the value of one whose name is known.
//
// The package splits SQL into tokens, and neither parses it nor resolves names. A name that is no parameter is
// harmless, because the server has no value for it.
package sqlscan
