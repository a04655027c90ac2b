// Package pgadapter implements the interfaces of internal/agent for a real server, with one type per interface.
// pgmanager does the work on PostgreSQL, and the sentinel is the parent process of the postmaster.
//
// The package translates node IDs, epochs and sets of synchronous standbys into PostgreSQL's addresses, application
// names and settings, and back. Package fsm/decide makes the decisions.
package pgadapter
