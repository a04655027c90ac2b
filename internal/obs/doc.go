// Package obs provides a node's log, events and Prometheus metrics.
//
// Package node builds one logger, one [Metrics] and one [Events] for a node; nothing is global. An event is a rare,
// typed fact such as a promotion, which is both logged and counted. Metrics have Patroni's names where Patroni has an
// equivalent, so that its dashboards work, and begin with matriarch_ otherwise.
//
// A cluster in a steady state logs nothing at level info and emits no event. No method blocks on the network, and all
// are safe for concurrent use. Callers must not pass secrets, such as connection strings.
package obs
