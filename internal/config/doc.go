// Package config reads, validates and writes a node's YAML configuration file.
//
// The file holds the settings of this host: names, addresses and directories. Cluster settings (lease times,
// durability, groups) are in the replicated state, and secrets are in files of mode 0600 in [Config.SecretsDir]. The
// commands bootstrap and join write the file, and the other commands read it.
//
// An unknown key is an error. The struct [Config] is the only schema: `go generate` derives the reference
// (docs/reference/configuration.md) and the sample (sample.yaml) from it and from the help texts in help.go. A test
// checks that both files are up to date.
//
// The package reads nothing on the host but the file. Its callers check whether a directory exists, a port is free or
// PostgreSQL is installed.
package config

//go:generate go test -run ^TestGeneratedFilesAreCurrent -update .
