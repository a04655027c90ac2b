// Package host gives access to one PostgreSQL server on this machine. Host holds the configuration, runs programs and
// writes files as PostgreSQL's OS account, and finds the postmaster. StateStore keeps the node's durable local state,
// Sessions opens SQL sessions, and Credentials writes certificates and passwords.
//
// The agent may run as root, and PostgreSQL's account can replace any file in its own directories. Such files are
// therefore opened with that account's permissions and read up to a size limit. Only files in the run directory
// (Config.RunDir), which only the agent can write, are trusted.
package host
