// Package hostcheck finds out whether a host can serve a server's data.
//
// On a primary, Reader lists what the catalogs need from a host: locales with their collation versions, libraries, the
// versions of extensions, and the files of text search dictionaries. On every member, Checker compares that list with
// its own host. CheckNewHost does so before a host has a server. Nothing here loads a library or calls a
// user's function.
package hostcheck
