package main

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

const (
	opEvery   = 15 * time.Millisecond
	opTimeout = 10 * time.Second
	retryWait = 10 * time.Millisecond
	perClient = 10_000_000 // row numbers reserved for one client in one run
)

// sample is one operation. code is empty if it succeeded, and otherwise names the error, by its SQLSTATE if it has one.
type sample struct {
	from, to time.Time
	code     string
}

// client repeats one kind of operation sequentially on its own connection. It moves to the next slot only after a
// success, so that operations on one group cannot hide an outage of another. Every attempt uses new row numbers.
type client struct {
	kind
	workload.Session
	slots []int
	first int64 // its first row number

	gate sync.Mutex // held during each operation, and by a manual switchover

	mu      sync.Mutex
	samples []sample
	streak  int // successes since the last error

	ledger workload.Ledger // has every row of each write

	cancel context.CancelFunc
	ended  chan struct{}
}

func (c *client) start(ctx context.Context) {
	ctx, c.cancel = context.WithCancel(ctx)
	c.ended = make(chan struct{})
	go func() {
		defer close(c.ended)
		c.run(ctx)
	}()
}

// stop stops the client and waits for its current operation to return.
func (c *client) stop() {
	c.cancel()
	<-c.ended
}

func (c *client) run(ctx context.Context) {
	defer c.Close()
	next := c.first
	for slot := 0; ctx.Err() == nil; slot++ {
		began := time.Now()
		for !c.attempt(ctx, slot, next) {
			next += int64(c.rows)
			if !poll.Sleep(ctx, retryWait) {
				return
			}
		}
		next += int64(c.rows)
		if !poll.Sleep(ctx, max(0, c.every-time.Since(began))) {
			return
		}
	}
}

// attempt runs one operation and reports whether it succeeded. The recorded time includes reconnecting, if necessary.
func (c *client) attempt(ctx context.Context, slot int, n int64) bool {
	from := time.Now()
	c.gate.Lock()
	defer c.gate.Unlock()
	sent, err := c.Do(ctx, func(ctx context.Context, conn *pgx.Conn) error { return c.do(ctx, conn, c.slots, slot, n) })
	s := sample{from: from, to: time.Now()}
	switch {
	case err == nil:
	case !sent:
		s.code = "connect: " + errorCode(err)
	default:
		s.code = errorCode(err)
		if c.Closed() && strings.HasPrefix(s.code, "other") {
			s.code = "connection lost"
		}
	}
	c.record(s)
	c.recordRows(n, sent, err)
	return err == nil
}

func (c *client) recordRows(first int64, sent bool, err error) {
	for i := range int64(c.rows) {
		c.ledger.Record(first+i, "", sent, err)
	}
}

func (c *client) record(s sample) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.samples = append(c.samples, s)
	c.streak++
	if s.code != "" {
		c.streak = 0
	}
}

// isSteady reports whether the last count operations all succeeded.
func (c *client) isSteady(count int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streak >= count
}

// resetStreak restarts the count of consecutive successes.
func (c *client) resetStreak() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.streak = 0
}

// errorCode returns a short name for an error, for the result table.
func errorCode(err error) string {
	var timeout net.Error
	pg, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case ok:
		return pg.Code
	case errors.Is(err, pgconn.ErrReadOnlyConnection): // the other hosts were also tried, and failed
		return "no primary"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded),
		errors.As(err, &timeout) && timeout.Timeout():
		return "timeout"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refused"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET),
		errors.Is(err, syscall.EPIPE), errors.Is(err, net.ErrClosed):
		return "connection lost"
	}
	return "other: " + err.Error()
}
