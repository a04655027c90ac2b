package pgconf

import "slices"

// clientVariables lists the environment variables that libpq, the server or PostgreSQL's programs read.
var clientVariables = []string{
	"PGAPPNAME", "PGCHANNELBINDING", "PGCLIENTENCODING", "PGCONNECT_TIMEOUT", "PGCTLTIMEOUT", "PGDATA", "PGDATABASE",
	"PGDATESTYLE", "PGGEQO", "PGGSSDELEGATION", "PGGSSENCMODE", "PGGSSLIB", "PGHOST", "PGHOSTADDR", "PGKRBSRVNAME",
	"PGLOADBALANCEHOSTS", "PGLOCALEDIR", "PGMAXPROTOCOLVERSION", "PGMINPROTOCOLVERSION", "PGOAUTHCAFILE",
	"PGOAUTHDEBUG", "PGOPTIONS", "PGPASSFILE", "PGPASSWORD", "PGPORT", "PGREALM", "PGREQUIREAUTH", "PGREQUIREPEER",
	"PGREQUIRESSL", "PGSERVICE", "PGSERVICEFILE", "PGSSLCERT", "PGSSLCERTMODE", "PGSSLCOMPRESSION", "PGSSLCRL",
	"PGSSLCRLDIR", "PGSSLKEY", "PGSSLKEYLOGFILE", "PGSSLMAXPROTOCOLVERSION", "PGSSLMINPROTOCOLVERSION", "PGSSLMODE",
	"PGSSLNEGOTIATION", "PGSSLROOTCERT", "PGSSLSNI", "PGSYSCONFDIR", "PGTARGETSESSIONATTRS", "PGTZ", "PGUSER",
	"PG_COLOR", "PG_COLORS",
}

// IsClientVariable reports whether an environment variable affects libpq or PostgreSQL's programs. It is false for
// other names that begin with PG, such as PGBACKREST_CONFIG, which an archive command may need.
func IsClientVariable(name string) bool { return slices.Contains(clientVariables, name) }
