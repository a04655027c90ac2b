package pgformat

import (
	"maps"
	"slices"
	"strings"
)

// These limits protect Matriarch's sessions from a fake server, which PostgreSQL's account could run on the Unix
// socket.
const (
	NoCleartext    = "!password,!md5" // a value of libpq's require_auth: use the password only with SCRAM
	MaxMessageSize = 16 << 20         // bytes
)

// sessionDefaults pins the settings through which a database owner, a role or postgresql.conf could otherwise influence
// Matriarch's sessions. Every supported PostgreSQL version has these settings.
var sessionDefaults = map[string]string{
	// name resolution and privileges
	"search_path":              "pg_catalog, pg_temp",
	"role":                     "none",
	"session_replication_role": "origin",
	"row_security":             "off",
	// libraries that are loaded at login, and may be missing
	"session_preload_libraries": "",
	"local_preload_libraries":   "",
	// transaction modes and timeouts
	"default_transaction_read_only":       "off",
	"default_transaction_isolation":       "read committed",
	"default_transaction_deferrable":      "off",
	"synchronous_commit":                  "on",
	"statement_timeout":                   "0",
	"lock_timeout":                        "0",
	"idle_in_transaction_session_timeout": "0",
	"idle_session_timeout":                "0",
	"exit_on_error":                       "off",
	// storage
	"default_tablespace":          "",
	"temp_tablespaces":            "",
	"default_table_access_method": "heap",
	"password_encryption":         "scram-sha-256",
	// input and output formats
	"client_encoding":             "UTF8",
	"standard_conforming_strings": "on",
	"transform_null_equals":       "off",
	"array_nulls":                 "on",
	"quote_all_identifiers":       "off",
	"DateStyle":                   "ISO, MDY",
	"IntervalStyle":               "postgres",
	"TimeZone":                    "UTC",
	"bytea_output":                "hex",
	"extra_float_digits":          "1",
	"lc_messages":                 "C",
	"client_min_messages":         "notice", // PostgreSQL warns if a commit did not wait for its standbys.
	"jit":                         "off",
	"check_function_bodies":       "on",
}

// These session settings exist from PostgreSQL 17 on.
const (
	newSessionSettingsSince   = 17
	transactionTimeoutSetting = "transaction_timeout"
	eventTriggersSetting      = "event_triggers"
)

// Session returns the settings for Matriarch's superuser sessions on a server of the given major version. If major is
// 0, it returns only settings that every version has. The caller sends them in the startup packet, so they take
// precedence over postgresql.conf, ALTER ROLE and ALTER DATABASE. The entries of overrides replace the defaults.
func Session(major int, overrides map[string]string) map[string]string {
	s := maps.Clone(sessionDefaults)
	if major >= newSessionSettingsSince {
		// Login event triggers would run as the superuser.
		s[transactionTimeoutSetting], s[eventTriggersSetting] = "0", "off"
	}
	maps.Copy(s, overrides)
	return s
}

// Options formats settings as "-c name=value" arguments, for libpq's connection parameter "options" and for PGOPTIONS.
func Options(settings map[string]string) string {
	esc := strings.NewReplacer(`\`, `\\`, ` `, `\ `)
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		parts = append(parts, "-c "+name+"="+esc.Replace(settings[name]))
	}
	return strings.Join(parts, " ")
}
