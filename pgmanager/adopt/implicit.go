package adopt

import "matriarch/pgmanager/pgformat"

// adjustImplicitParameters corrects the kept parameters for values that the user has not chosen for the whole cluster.
// The map values has the server's effective settings, and configured has those that the user has set.
func (ad *Adopter) adjustImplicitParameters(kept, values, configured map[string]string) {
	// Matriarch's defaults for these parameters allow or log more than PostgreSQL's, or are faster.
	for _, name := range []string{
		"wal_level", "max_replication_slots", "max_worker_processes", pgformat.SyncMethodSetting,
		"log_line_prefix", "log_lock_waits",
	} {
		if _, isConfigured := configured[name]; !isConfigured {
			delete(kept, name)
		}
	}
	if kept["cluster_name"] == ad.Host.Name {
		delete(kept, "cluster_name")
	}
	// A single directory becomes postgresql.socket_dir.
	if dirs, _ := pgformat.ParseSocketDirs(kept["unix_socket_directories"]); len(dirs) < 2 {
		delete(kept, "unix_socket_directories")
	}
	if ad.Host.Citus {
		keepSSLMode(kept, values, configured)
	}
}

// keepSSLMode keeps the sslmode of connections between Citus nodes if citus.node_conninfo is not kept as a whole.
func keepSSLMode(kept, values, configured map[string]string) {
	const name = "citus.node_conninfo"
	text, isConfigured := configured[name]
	if !isConfigured && values["ssl"] == "on" {
		text = "sslmode=require" // This is the default of Citus.
	}
	all, _ := pgformat.ParseConninfo(text) // Citus refuses a value that cannot be parsed.
	options := pgformat.Conninfo{"sslmode": all["sslmode"], "sslrootcert": all["sslrootcert"], "sslcrl": all["sslcrl"]}
	s := pgformat.Settings{Citus: true, Parameters: map[string]string{name: options.String()}}
	if kept[name] == "" && options["sslmode"] != "" && s.Validate() == nil {
		kept[name] = options.String()
	}
}
