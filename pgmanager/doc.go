// Package pgmanager manages one running PostgreSQL server. It observes the server, prepares its start, runs the SQL
// steps of a promotion, and maintains roles and replication slots. New wires these parts, and those of the packages
// below, into an Instance.
//
// The packages below are listed so that each imports only earlier ones:
//   - pgformat: PostgreSQL's formats, without I/O;
//   - host: the configuration, the OS account, programs, the run directory, the local state and SQL sessions;
//   - pgwal: the files in pg_wal;
//   - datadir: the locations of data directories, and how one replaces another;
//   - unlogged: the contents of unlogged relations across a restart;
//   - settings: configuration files and access rules;
//   - rebuild: initdb, clones, rewinds and restored copies;
//   - adopt: taking over an existing server, and releasing it.
//
// None of these packages starts, stops or promotes the managed server: the sentinel in pgmanager/fence is the parent of
// the postmaster. None takes a decision for the cluster, or retries beyond the context of its caller.
//
// The packages keep these invariants together:
//   - A data directory that is started has standby.signal, the managed include line, and no unfinished clone or rewind.
//   - State that must survive a clone or a rewind lives in the run directory, and is written by rename and fsync.
//   - A data directory that may hold the only copy of a write is set aside, not deleted. A rewind first copies the WAL
//     that it discards.
//   - The promised epoch (the lowest epoch whose primary the node may still follow) never decreases. No replication
//     credential is written for a lower epoch.
//   - A setting counts as changed only when the running server shows the effective value.
//   - Passwords travel only through files with mode 0600, never through arguments, logs or SQL text.
package pgmanager
