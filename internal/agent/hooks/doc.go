// Package hooks runs the operator's commands around promotions, shutdowns and changes of PostgreSQL's role.
package hooks
