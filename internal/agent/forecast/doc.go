// Package forecast detects outages of a PostgreSQL server before they happen: the wraparound of transaction IDs and
// multixact IDs, and replication slots that retain too much without a consumer.
//
// A Sampler measures the server at long intervals, and the methods of Sample turn a measurement into conditions.
package forecast
