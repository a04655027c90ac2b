// Scale measures the resource usage and failover times of a large cluster. Consensus, leases, gossip, the agents and
// the leader are the real code, and each node has its own port, certificate and Raft log. PostgreSQL is simulated.
//
// Run it with `make scale NODES=100,300,1000`. The Raft leader has its own process, so that the measured CPU time,
// memory and traffic are those of one node. The other four voters share a second process, two non-voters share a third,
// and all remaining nodes share a fourth. The non-voters store their Raft logs in memory.
//
// Every result is measured, never extrapolated. All cluster sizes of one invocation run sequentially on the same
// machine, because only the ratios between their results are meaningful. The simulation learns about nodes only through
// the network, except that it knows which nodes are powered off.
package main
