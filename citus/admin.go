package citus

import (
	"time"

	"matriarch/citus/metadata"
)

// Admin carries out operators' requests: status, rebalancing, draining and removal. It opens a session for each
// request, so that a slow request never delays a round of the Pool.
type Admin struct {
	Dialer *metadata.Dialer
	// RecoverEvery determines from what age a prepared transaction is reported.
	RecoverEvery time.Duration
}
