// Package transporttest provides an in-memory network with injectable faults. Tests and the simulation use it in place
// of transport.TCP.
package transporttest
