// Package takeover decides whether and how a Patroni cluster can move to Matriarch (decision 113). It translates
// Patroni's keys, surveys one host, and combines the surveys of all hosts into a plan. It never changes a server.
//
// Package takeoverops runs the procedure, and package takeoverjob carries out its steps on each node.
package takeover
