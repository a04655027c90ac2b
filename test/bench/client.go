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

	"matriarch/internal/demo/workload"
	"matriarch/internal/poll"
)

const (
	opEvery   = 15 * time.Millisecond
	opTimeout = 10 * time.Second // a client's patience
	retryWait = 10 * time.Millisecond
	perClient = 10_000_000 // numbers for the rows of one client in one run
)

// sample is one operation. Code is empty when it was answered with success; otherwise what went wrong, an SQLSTATE where there is one.
type sample struct {
	from, to time.Time
	code     string
}

// client repeats one kind of operation on a connection of its own, one at a time. It goes to the next slot only after success, so that an
// outage of one group is not hidden by operations on another. Every attempt has row numbers of its own.
type client struct {
	kind
	workload.Session
	slots []int
	first int64 // of its row numbers

	mu      sync.Mutex
	samples []sample
	inRow   int     // successes since the last error
	acked   []int64 // first row number of each acknowledged write
	unknown []int64 // and of those whose outcome is open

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

// stop ends the client after the operation under way.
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

// attempt includes the way to a server when there is no connection.
func (c *client) attempt(ctx context.Context, slot int, n int64) bool {
	from := time.Now()
	sent, err := c.Do(ctx, func(ctx context.Context, conn *pgx.Conn) error { return c.do(ctx, conn, c.slots, slot, n) })
	s := sample{from: from, to: time.Now()}
	switch {
	case err == nil:
	case !sent:
		s.code = "connect: " + code(err)
	default:
		if s.code = code(err); c.Closed() && strings.HasPrefix(s.code, "other") {
			s.code = "connection lost"
		}
	}
	c.note(s, n, sent)
	return err == nil
}

func (c *client) note(s sample, n int64, sent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.samples = append(c.samples, s)
	c.inRow++
	if s.code != "" {
		c.inRow = 0
	}
	switch {
	case !sent || c.rows == 0:
	case s.code == "":
		c.acked = append(c.acked, n)
	default:
		c.unknown = append(c.unknown, n)
	}
}

// steady reports whether so many operations in a row have succeeded.
func (c *client) steady(count int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inRow >= count
}

// restart counts successes from now on.
func (c *client) restart() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inRow = 0
}

// code names an error for the table.
func code(err error) string {
	var timeout net.Error
	pg, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case ok:
		return pg.Code
	case errors.Is(err, pgconn.ErrReadOnlyConnection): // others were asked, too, and refused
		return "no primary"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded), errors.As(err, &timeout) && timeout.Timeout():
		return "timeout"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refused"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE), errors.Is(err, net.ErrClosed):
		return "connection lost"
	}
	return "other: " + err.Error()
}
