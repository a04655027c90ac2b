// Package source builds the first data directories of a new cluster from the backups of another. It needs only the
// repository, which it never changes. It detaches each copy from the original before a library is loaded or a client
// connects. See docs/adr/0070.
package source
