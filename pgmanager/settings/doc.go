// Package settings manages the configuration files of a PostgreSQL server.
//
// Matriarch writes its settings to the managed file, a generated configuration file that PostgreSQL reads after
// postgresql.conf. Files computes these settings, and Applier writes them and verifies the reload. AccessRules does the
// same for pg_hba.conf and pg_ident.conf. Validator tests new parameters before they are set. Startup chooses the
// command line of a start, and falls back to the previous values after a failed start. Auditor reports the settings
// that are wrong or need a restart.
package settings
