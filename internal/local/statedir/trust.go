package statedir

import (
	"bytes"
	"errors"
)

// ServerTrust holds the CAs of PostgreSQL's connections and their revocation lists, in PEM format. PostgreSQL has a
// copy, which its account can change, so the agent relies only on the one in the state directory.
type ServerTrust struct{ CAs, Lists []byte }

func (d Dir) serverCAsFile() string { return d.path("tls/servers-ca.crt") }

func (d Dir) serverListsFile() string { return d.path("tls/servers-ca.crl") }

func (d Dir) httpListsFile() string { return d.path("tls/http-clients.crl") }

// ServerTrust returns the last argument of SaveServerTrust. The error is fs.ErrNotExist if there was none since the
// node has joined its cluster.
func (d Dir) ServerTrust() (ServerTrust, error) {
	cas, casErr := readFile(d.serverCAsFile())
	lists, listsErr := readFile(d.serverListsFile())
	return ServerTrust{CAs: cas, Lists: lists}, wrap("could not load the servers' CAs", errors.Join(casErr, listsErr))
}

// SaveServerTrust writes those parts of t that have changed.
func (d Dir) SaveServerTrust(t ServerTrust) error {
	return wrap("could not save the servers' CAs",
		errors.Join(updateFile(d.serverCAsFile(), t.CAs), updateFile(d.serverListsFile(), t.Lists)))
}

// HTTPRevocationLists returns the last argument of SaveHTTPRevocationLists, or nil.
func (d Dir) HTTPRevocationLists() ([]byte, error) {
	lists, err := readFile(d.httpListsFile())
	return lists, wrap("could not load the last revocation lists", ignoreMissing(err))
}

// SaveHTTPRevocationLists records the newest revocation lists that the HTTP port has used.
func (d Dir) SaveHTTPRevocationLists(lists []byte) error {
	return wrap("could not save the revocation lists", updateFile(d.httpListsFile(), lists))
}

// updateFile writes a file unless it has that content.
func updateFile(path string, data []byte) error {
	if old, err := readFile(path); err == nil && bytes.Equal(old, data) {
		return nil
	}
	return writeFile(path, data)
}
