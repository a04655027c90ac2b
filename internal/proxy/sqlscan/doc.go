// Package sqlscan finds out from SQL text which state a session may have that PostgreSQL cannot list.
//
// Such state is of two kinds. A custom parameter, such as app.tenant, can be read once its name is known. Other state,
// such as a dblink connection or a variable of PL/Python, cannot be read at all, so code that may create it is a
// [Risk].
//
// [Effects] summarizes the SQL of one session, and [Catalog] the definitions of one database. [History] remembers
// the definitions that have changed. The package splits SQL into tokens, but neither parses it nor resolves names. It
// errs toward a risk: every identifier is assumed to refer to all functions and relations of that name.
package sqlscan
