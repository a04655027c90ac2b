package pgconf

import (
	"maps"
	"slices"
	"strings"
)

// What our sessions put up with from a server: on a socket of PostgreSQL's account a false one may listen.
const (
	NoCleartext    = "!password" // the password is proven, not shown; as libpq's require_auth
	MaxMessageSize = 16 << 20    // bytes
)

// sessionDefaults lists what a database's owner, a role, or postgresql.conf could change about a session of ours. Every version
// from OldestMajor on knows these settings.
var sessionDefaults = map[string]string{
	// what the names in a statement mean, and whose rights it has
	"search_path":              "pg_catalog, pg_temp",
	"role":                     "none",
	"session_replication_role": "origin",
	"row_security":             "off",
	// libraries that are loaded at login, and may be missing
	"session_preload_libraries": "",
	"local_preload_libraries":   "",
	// what a transaction may do, and for how long
	"default_transaction_read_only":       "off",
	"default_transaction_isolation":       "read committed",
	"default_transaction_deferrable":      "off",
	"synchronous_commit":                  "on",
	"statement_timeout":                   "0",
	"lock_timeout":                        "0",
	"idle_in_transaction_session_timeout": "0",
	"idle_session_timeout":                "0",
	"exit_on_error":                       "off",
	// where and how things are stored
	"default_tablespace":          "",
	"temp_tablespaces":            "",
	"default_table_access_method": "heap",
	"password_encryption":         "scram-sha-256",
	// how text is read and written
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
	"client_min_messages":         "notice", // a commit that did not wait for its standbys says so by a warning
	"jit":                         "off",
	"check_function_bodies":       "on",
}

// From PostgreSQL 17 on.
const (
	newSessionSettingsSince   = 17
	transactionTimeoutSetting = "transaction_timeout"
	eventTriggersSetting      = "event_triggers"
)

// Session returns the settings with which a superuser's session of ours begins, at a server of this major version; with
// 0, those that every version knows. Sent with the start packet, they beat postgresql.conf, ALTER ROLE and ALTER
// DATABASE. What is in more beats them.
func Session(major int, more map[string]string) map[string]string {
	s := maps.Clone(sessionDefaults)
	if major >= newSessionSettingsSince {
		s[transactionTimeoutSetting], s[eventTriggersSetting] = "0", "off" // triggers on login run as the superuser
	}
	maps.Copy(s, more)
	return s
}

// Options renders settings for libpq's keyword options and for PGOPTIONS.
func Options(settings map[string]string) string {
	esc := strings.NewReplacer(`\`, `\\`, ` `, `\ `)
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		parts = append(parts, "-c "+name+"="+esc.Replace(settings[name]))
	}
	return strings.Join(parts, " ")
}
