package main

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLatenciesOmitTheWarmUp(t *testing.T) {
	const log = "0 1 25000 0 100 000000 12\n1 1 2000 0 101 500000 7\n0 2 1500 0 103 000000 3\n"
	got, err := parseLatencies(log, 2*time.Second)
	if want := []float64{1.5, 2}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v and error %v, want %v", got, err, want)
	}
	_, err = parseLatencies("0 1 failed 0 100 0", time.Second)
	require.Error(t, err, "a failed transaction was accepted")
}

func TestRatioComparesTheTurnsOfOneRound(t *testing.T) {
	// The logarithms to base 2 are 1, 2, 3, 4 and 5. Their interval is 3 ± 2.776 * 0.707.
	mean, low, high := estimateRatio([]float64{2, 40, 8, 1600, 32}, []float64{1, 10, 1, 100, 1})
	got := fmt.Sprintf("%.1f (%.1f-%.1f)", math.Log2(mean), math.Log2(low), math.Log2(high))
	if want := "3.0 (1.0-5.0)"; got != want {
		t.Errorf("got the logarithms %s, want %s", got, want)
	}
}
