// Package rebuild creates and replaces the data directory: by initdb (Initializer), by a clone of a server or a backup
// (Cloner), by pg_rewind (Rewinder), or by a point-in-time restore (Restorer).
//
// New copies are built beside the data directory, and take its place only when they are complete. Work that changes the
// data directory is marked in the local record first, so that an unfinished directory is never started.
package rebuild
