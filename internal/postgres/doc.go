// Package postgres implements the interfaces of internal/agent for a real server, with one type per interface.
// pgmanager does the work on PostgreSQL, and the sentinel is the parent of its process.
//
// The package translates between the group's terms (nodes, epochs, pairs) and PostgreSQL's (addresses, application
// names, settings). The decisions are made by fsm/decide.
package postgres
