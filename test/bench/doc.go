// Bench measures how switchovers and failures affect the clients of a seven-node cluster. For comparison, it can repeat
// the measurements with another HA manager on the same machine, with the same servers and clients.
//
// It is run by `make bench`, and controls clusters only from the outside. For Matriarch it uses internal/cli/demo (the
// operations of `matriarch demo`) and the matriarch binary for operator commands.
//
// Every number comes from actual runs, never from a model. A failed run is reported, but is excluded from the medians.
// When run as root, everything runs in separate network and PID namespaces, so no process outlives the program.
//
// To keep the comparison fair, the benchmark uses only what is available to the clients and operators of each system.
package main
