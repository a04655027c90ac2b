// Package host gives access to one PostgreSQL server on this machine. Host holds the configuration, runs programs and
// writes files with the rights of PostgreSQL's account, and finds the postmaster. StateStore keeps the node's durable
// record, Sessions opens SQL sessions, and Credentials writes certificates and passwords.
//
// The agent may run as root, and PostgreSQL's account can replace any file in its own directories. Such files are
// therefore opened with that account's rights and read up to a limit. Only files in the run directory are trusted.
package host
