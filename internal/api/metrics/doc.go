// Package metrics provides a node's events and Prometheus metrics.
//
// Package node builds one [Metrics] and one [Events] for a node; nothing is global. An event is a rare
// occurrence, such as a promotion, that is both logged and counted. A metric that Patroni also exports has Patroni's
// name, so that Patroni's dashboards work. All other metrics begin with matriarch_.
//
// A cluster in a steady state logs nothing at level info and emits no event. No method blocks on the network, and all
// methods are safe for concurrent use. Callers must not pass secrets, such as connection strings.
package metrics
