package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
)

// clientResult is what one client measured in one run. Durations are in milliseconds.
type clientResult struct {
	Client    string         `json:"client"`
	GapMS     float64        `json:"gap_ms"`           // longest time between two successes in the window
	SlowestMS float64        `json:"slowest_ms"`       // longest operation that succeeded in the window
	CalmMS    float64        `json:"calm_ms"`          // like GapMS, for the two seconds before the event
	Done      int            `json:"done"`             // successful operations in the whole run
	Errors    map[string]int `json:"errors,omitempty"` // errors since the event, by errorCode
	Acked     int            `json:"acknowledged_rows"`
	Lost      int            `json:"lost_rows"`
	Torn      int            `json:"torn_writes,omitempty"` // unacknowledged writes that are only partly present
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// longestGap returns the longest interval between two successes that overlaps the window between from and to. If no
// success follows, the interval ends with the window.
func longestGap(samples []sample, from, to time.Time) time.Duration {
	last, longest := from, time.Duration(0)
	for _, s := range samples {
		switch {
		case s.code != "":
		case !s.to.After(from):
			last = s.to
		case last.Before(to):
			longest, last = max(longest, s.to.Sub(last)), s.to
		}
	}
	if last.Before(to) {
		longest = max(longest, to.Sub(last))
	}
	return longest
}

// slowest returns the duration of the longest successful operation that overlaps the window.
func slowest(samples []sample, from, to time.Time) time.Duration {
	longest := time.Duration(0)
	for _, s := range samples {
		if s.code == "" && s.to.After(from) && s.from.Before(to) {
			longest = max(longest, s.to.Sub(s.from))
		}
	}
	return longest
}

// result summarizes the client's samples, counting only errors after the event. The caller must stop the client first.
func (c *client) result(event, until time.Time) clientResult {
	r := clientResult{
		Client: c.name, GapMS: ms(longestGap(c.samples, event, until)), SlowestMS: ms(slowest(c.samples, event, until)),
		Errors: map[string]int{}, Acked: len(c.ledger.Acks()),
	}
	before := slices.DeleteFunc(slices.Clone(c.samples), func(s sample) bool { return s.to.After(event) })
	r.CalmMS = ms(longestGap(before, event.Add(-calmBefore), event))
	for _, s := range c.samples {
		switch {
		case s.code == "":
			r.Done++
		case s.to.After(event):
			r.Errors[s.code]++
		}
	}
	return r
}

// missing counts the acknowledged rows that are absent, and the unacknowledged writes that are only partly present.
// The numbers of the present rows must be sorted.
func (c *client) missing(present []int64) (lost, torn int) {
	for write := range slices.Chunk(c.ledger.Unknown(), max(c.rows, 1)) {
		from, _ := slices.BinarySearch(present, write[0])
		to, _ := slices.BinarySearch(present, write[0]+int64(c.rows))
		if to > from && to-from < c.rows {
			torn++
		}
	}
	return c.ledger.Tally(present).Lost, torn
}

// lateLimit is how long the rows of a prepared but uncommitted transaction may take to appear. Citus runs its own
// recovery once a minute.
const lateLimit = 100 * time.Second

// countLost sets Lost and Torn in the results. Acknowledged rows that appear within lateLimit count as late, not as
// lost. It returns how long they took to appear.
func countLost(
	ctx context.Context, dsn string, first int64, clients []*client, results []clientResult,
) (late time.Duration, err error) {
	began := time.Now()
	for {
		there, err := rowsFrom(ctx, dsn, first)
		if err != nil {
			return 0, err
		}
		lost, torn := 0, 0
		for i, c := range clients {
			results[i].Lost, results[i].Torn = c.missing(there)
			lost, torn = lost+results[i].Lost, torn+results[i].Torn
		}
		took := time.Since(began)
		if lost == 0 && late == 0 {
			late = took
		}
		if took > lateLimit {
			return cmp.Or(late, took), nil
		}
		if lost+torn == 0 {
			return late, nil
		}
		if !poll.Sleep(ctx, time.Second) {
			return 0, ctx.Err()
		}
	}
}

// rowsFrom returns the sorted numbers of one run's rows.
func rowsFrom(ctx context.Context, dsn string, first int64) ([]int64, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, fmt.Errorf("count rows: %w", err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	var there []int64
	for _, table := range []string{"bench_rows", "bench_reference"} {
		rows, err := conn.Query(ctx, "SELECT n FROM "+table+" WHERE n >= $1", first)
		if err != nil {
			return nil, fmt.Errorf("count rows: %w", err)
		}
		numbers, err := pgx.CollectRows(rows, pgx.RowTo[int64])
		if err != nil {
			return nil, fmt.Errorf("count rows: %w", err)
		}
		there = append(there, numbers...)
	}
	slices.Sort(there)
	return slices.Compact(there), nil
}

// spread is the median, minimum and maximum of N values.
type spread struct {
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
	N      int     `json:"n"`
}

// spreadOf computes the spread of the values. For an even count, the median is the mean of the two middle values.
func spreadOf(values []float64) spread {
	if len(values) == 0 {
		return spread{}
	}
	s := slices.Sorted(slices.Values(values))
	n := len(s)
	return spread{Median: (s[(n-1)/2] + s[n/2]) / 2, Min: s[0], Max: s[n-1], N: n}
}
