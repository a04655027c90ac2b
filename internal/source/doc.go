// Package source makes the first data directories of a new cluster from the backups of another. It needs the repository alone, only reads it, and cuts each copy off
// from the original before a library is loaded or a client enters. See docs/adr/0070.
package source
