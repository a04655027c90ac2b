// Package pastcopy runs a temporary restored copy of the cluster on one host, for 'matriarch backup open'.
//
// Each group is restored and detached from production as for a new cluster, and then runs as a plain server without an
// agent. The servers listen only on Unix sockets, archive nothing, and preload no library but Citus.
package pastcopy
