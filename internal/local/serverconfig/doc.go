// Package serverconfig derives from a node's configuration file how its PostgreSQL is set up: the settings that
// pgmanager needs, the location of a running server, and the addresses from which the node's proxy connects.
package serverconfig
