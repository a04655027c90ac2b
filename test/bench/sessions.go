package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"matriarch/internal/util/poll"
)

// measurePauses reports how long a switchover delays busy sessions, alone and beside idle ones. Each session has a
// parameter and ten prepared statements.
func measurePauses(ctx context.Context, o options, m *matriarch, out io.Writer) error {
	if err := m.applyParameters(ctx, map[string]string{"max_connections": "1100"}); err != nil {
		return err
	}
	var sessions []*pgx.Conn
	for _, count := range []struct{ all, busy int }{{50, 50}, {1000, 50}, {1000, 1000}} {
		for len(sessions) < count.all {
			conn, err := pgx.Connect(ctx, buildBenchDSN(m.listProxies()[len(sessions)%2]))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, "SET app.tenant = 1")
			for i := 0; i < 10 && err == nil; i++ {
				_, err = conn.Prepare(ctx, fmt.Sprint("s", i),
					"SELECT abalance, current_setting('app.tenant') FROM pgbench_accounts WHERE aid = $1")
			}
			sessions = append(sessions, conn)
			if err != nil {
				return err
			}
		}
		var medians, longest []float64
		for range o.runs {
			waits, err := measureWaits(ctx, m, sessions[:count.busy], sessions[count.busy:])
			if err != nil {
				return fmt.Errorf("%d sessions: %w", count.all, err)
			}
			medians, longest = append(medians, spreadOf(waits).Median), append(longest, slices.Max(waits))
		}
		s := spreadOf(longest)
		fmt.Fprintf(out,
			"%d of %d sessions busy, no error: median wait %.0f ms, longest %.0f ms (%.0f-%.0f) in %d runs\n",
			count.busy, count.all, spreadOf(medians).Median, s.Median, s.Min, s.Max, s.N)
	}
	return nil
}

// measureWaits runs a switchover while the busy sessions together send 2,000 queries a second. It returns the duration
// of each one's slowest query, in milliseconds. It fails unless the idle sessions work afterwards.
func measureWaits(ctx context.Context, m *matriarch, sessions, idle []*pgx.Conn) ([]float64, error) {
	poll.Sleep(ctx, 2*time.Second) // The idle sessions have just been used.
	if err := m.waitHealthy(ctx); err != nil {
		return nil, err
	}
	waits := make([]float64, len(sessions))
	running, stop := context.WithCancel(ctx)
	var clients errgroup.Group
	for i, conn := range sessions {
		clients.Go(func() (err error) {
			for isLast := false; !isLast && err == nil; {
				isLast = !poll.Sleep(running, rand.N(time.Duration(len(sessions))*time.Millisecond))
				began := time.Now()
				_, err = conn.Exec(ctx, "s9", i)
				waits[i] = max(waits[i], ms(time.Since(began)))
			}
			return err
		})
	}
	_, err := m.switchover(ctx, coordinator)
	stop()
	err = errors.Join(err, clients.Wait())
	for i := 0; i < len(idle) && err == nil; i++ {
		_, err = idle[i].Exec(ctx, "s9", i)
	}
	return waits, err
}
