package citus_test

import (
	"errors"
	"testing"
	"time"

	"matriarch/citus"
	"matriarch/test/harness/citustest"
)

// TestPoint: no restore point is written late, or while a distributed transaction is undecided, and a failed one leaves no lock behind.
func TestPoint(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	point := func(within time.Duration) error {
		return f.Pool.CreateRestorePoint(t.Context(), f.Term, f.Wants(), "p", time.Now().Add(within))
	}
	if err := point(-time.Second); err == nil {
		t.Error("a point was written after its time")
	}
	f.Acknowledged(1)
	if err := point(time.Minute); !errors.Is(err, citus.ErrUndecided) {
		t.Errorf("with a prepared transaction: %v", err)
	}
	f.Free("after a point that failed")
	f.Settle()
	if rows, prepared := f.Servers[1].Held(); rows != 2 || prepared != 0 {
		t.Errorf("the next round left %d rows and %d prepared transactions", rows, prepared)
	}
	if err := point(time.Minute); err != nil {
		t.Error(err)
	}
}
