// Package demo runs a cluster of seven nodes on this machine's loopback addresses, for `matriarch demo` and for
// benchmarks. Each node has its own processes, configuration, state directory and log, and is set up with the same
// commands as a real host.
//
// The package removes a directory only if it contains the demo's marker file. It kills a process only if the process's
// command line or working directory, or that of an ancestor, refers to the demo's directory.
package demo
