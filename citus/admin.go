package citus

import (
	"time"

	"matriarch/citus/metadata"
)

// Admin carries out operators' requests about Citus: status, rebalancing, and draining and removing groups. It opens a
// new PostgreSQL session for each request, so that a slow request never delays the reconciliation of the metadata.
type Admin struct {
	Dialer *metadata.Dialer
	// RecoverEvery is the interval between recoveries of prepared transactions. A prepared transaction that is older
	// than two intervals is reported.
	RecoverEvery time.Duration
}
