package pgconf

import "slices"

// clientVariables are what libpq reads, and what the server and its programs take for settings of their own.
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

// IsClientVariable reports whether a variable of the environment would change how PostgreSQL's programs work. Others that
// begin alike are those of an archive command, for instance PGBACKREST_CONFIG.
func IsClientVariable(name string) bool { return slices.Contains(clientVariables, name) }
