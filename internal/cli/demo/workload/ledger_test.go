package workload

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

func TestLongestGap(t *testing.T) {
	at := func(ms ...int) (out []time.Time) {
		for _, m := range ms {
			out = append(out, time.Unix(1000, 0).Add(time.Duration(m)*time.Millisecond))
		}
		return out
	}
	for name, c := range map[string]struct {
		times     []time.Time
		from, now int
		want      int
	}{
		"steady":                        {at(0, 10, 20, 30), 15, 35, 10},
		"outage":                        {at(0, 10, 500, 510), 15, 515, 490},
		"counts from the last ack":      {at(0, 300), 290, 305, 300},
		"earlier outage is ignored":     {at(0, 800, 810, 820), 815, 825, 10},
		"outage continues":              {at(0, 10), 15, 900, 890},
		"nothing was acknowledged":      {nil, 100, 400, 300},
		"failure at the time of an ack": {at(0, 10, 200), 10, 205, 190},
	} {
		var acks []Ack
		for _, at := range c.times {
			acks = append(acks, Ack{At: at})
		}
		longest := time.Duration(0)
		for _, g := range findGaps(acks, at(c.from)[0], at(c.now)[0], 0) {
			longest = max(longest, g.Took)
		}
		if longest != time.Duration(c.want)*time.Millisecond {
			t.Errorf("%s: %s, want %d ms", name, longest, c.want)
		}
	}
}

// TestTally checks that Tally finds exactly the lost and the unexpected numbers, for any contents of the table.
func TestTally(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var w Ledger
		var present []int64
		var want Tally
		for n := range int64(rapid.IntRange(0, 50).Draw(t, "attempts")) {
			there := rapid.Bool().Draw(t, "there")
			if there {
				present = append(present, n)
			}
			switch kind := rapid.IntRange(0, 2).Draw(t, "kind"); {
			case kind == 0:
				w.acks = append(w.acks, Ack{N: n})
				want.Acknowledged++
				if there {
					want.Present++
				} else {
					want.LostNumbers, want.Lost = append(want.LostNumbers, n), want.Lost+1
				}
			case kind == 1:
				w.unknown = append(w.unknown, n)
				want.Unknown++
				if there {
					want.UnknownPresent++
				}
			case there:
				want.UnexpectedNumbers, want.Unexpected = append(want.UnexpectedNumbers, n), want.Unexpected+1
			}
		}
		if diff := cmp.Diff(want, w.Tally(present)); diff != "" {
			t.Fatal(diff)
		}
	})
}
