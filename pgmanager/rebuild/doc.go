// Package rebuild creates and replaces the data directory: by initdb (Initializer), by a clone of a server or a backup
// (Cloner), by pg_rewind (Rewinder), or by a point-in-time restore (Restorer).
//
// A new data directory is built next to the existing one, and replaces it only when complete. Any operation that
// modifies the existing directory is recorded in the local state first, so that an unfinished directory is never
// started.
package rebuild
