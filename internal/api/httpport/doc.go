// Package httpport sets up a node's HTTP port from its configuration: the REST API, the web page, and their
// certificates and credentials.
package httpport
