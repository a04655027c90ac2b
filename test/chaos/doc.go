// Chaos injects faults into a five-node cluster that runs real PostgreSQL, and checks that the cluster's guarantees
// hold. The faults are either random, for a given number of minutes, or reproduce a published incident. It is run by
// `make chaos`, `.ci/run` and TestIncidents.
//
// Group 0 (the coordinator) has three nodes, and group 1 has two. Each node is a simulated host with its own network
// namespace, two disks and a cgroup, and is operated through the matriarch binary. Clients insert numbers into tables,
// both directly and through the coordinator, and read and write registers. A sampler attempts a write on every node ten
// times per second. Impatient clients cancel and retry their commits through a gateway, and read on every route.
//
// The seed alone determines the order, duration and target of the faults. It does not determine which node is the
// primary at that moment. Partitions never affect the clients or the sampler, so a primary that must not acknowledge
// writes has every opportunity to do so. Everything runs in namespaces that disappear when the program exits for any
// reason. A hung disk is repaired first.
//
// The safety checks do not rely on what a node reports about itself. They use only the acknowledgements that clients
// received and the final contents of the tables. An oracle checks the nodes' reports in turn: it compares
// 'status --check' on every host with the experience of an ordinary client.
//
// With -failures, the program runs the failure matrix of `make bench` instead. Each case injects one fault into a new
// cluster with default settings, and measures how long libpq clients on another host cannot commit. With
// -loads, it runs the load matrix, whose cases make the same cluster busy and break nothing.
package main
