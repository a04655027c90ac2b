// Package settings manages the configuration files of a PostgreSQL server.
//
// Files computes the managed settings. Applier writes them and verifies the reload, and AccessRules does the same for
// pg_hba.conf and pg_ident.conf. Validator tries new parameters before they are set. Startup chooses the options of a
// start, and falls back to the previous values after a failed one. Auditor reports the settings that are wrong or wait
// for a restart.
package settings
