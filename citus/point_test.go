package citus

import (
	"errors"
	"testing"
	"time"
)

// TestPoint: no restore point is written late, or while a distributed transaction is undecided, and a failed one leaves no lock behind.
func TestPoint(t *testing.T) {
	t.Parallel()
	f := newTrial(t, 1)
	point := func(within time.Duration) error {
		return f.pool.Point(t.Context(), f.term, f.wants(), "p", time.Now().Add(within))
	}
	if err := point(-time.Second); err == nil {
		t.Error("a point was written after its time")
	}
	f.acknowledged(1)
	if err := point(time.Minute); !errors.Is(err, errUndecided) {
		t.Errorf("with a prepared transaction: %v", err)
	}
	f.free("after a point that failed")
	f.settle()
	if rows, prepared := f.servers[1].held(); rows != 2 || prepared != 0 {
		t.Errorf("the next round left %d rows and %d prepared transactions", rows, prepared)
	}
	if err := point(time.Minute); err != nil {
		t.Error(err)
	}
}
