package adopt

import "matriarch/pgmanager/pgconf"

// adjustImplicitParameters corrects the kept parameters for values that the user has not chosen for the whole cluster.
// The map values has the server's effective settings, and configured has those that the user has set.
func (ad *Adopter) adjustImplicitParameters(kept, values, configured map[string]string) {
	// Matriarch's defaults for these parameters allow more than PostgreSQL's.
	for _, name := range []string{"wal_level", "max_replication_slots", "max_worker_processes"} {
		if _, isConfigured := configured[name]; !isConfigured {
			delete(kept, name)
		}
	}
	if kept["cluster_name"] == ad.Host.Name {
		delete(kept, "cluster_name")
	}
	// A single directory becomes postgresql.socket_dir.
	if dirs, _ := pgconf.ParseSocketDirs(kept["unix_socket_directories"]); len(dirs) < 2 {
		delete(kept, "unix_socket_directories")
	}
	if _, isConfigured := configured["citus.node_conninfo"]; ad.Host.Citus && !isConfigured && values["ssl"] == "on" {
		kept["citus.node_conninfo"] = "sslmode=require" // This is the default of Citus.
	}
}
