// Scale measures what a large cluster costs: real consensus, leases, gossip, agents and leader's code, each node with its own port, certificate and log,
// on servers that are only simulated.
//
// Called by: `make scale NODES=100,300,1000`. The leader has a process of its own, so that its processor time, memory and traffic are those of one node;
// four voters share a second process, two nodes without a vote a third, and all other nodes a fourth. Those keep their logs in memory.
//
// Invariants: a figure comes from a run that took place; all sizes of one call run one after another on the same machine, as only their ratio means
// something; nothing here knows more of the nodes than the network tells, but which of them are switched off.
package main
