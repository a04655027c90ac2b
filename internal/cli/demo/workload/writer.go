package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
)

// Options configures a Writer.
type Options struct {
	DSN            string
	Interval       time.Duration // pause between two inserts
	Timeout        time.Duration // limit on one insert, including the connection attempt
	ReconnectDelay time.Duration // pause after a failed connection attempt; at least Interval applies
	Insert         func(ctx context.Context, c *pgx.Conn, n int64) error
}

// Writer is a PostgreSQL client that inserts consecutive numbers and records each outcome. It continues after errors.
type Writer struct {
	*Ledger
	cancel context.CancelFunc
	done   chan struct{}
}

// StartWriter starts a goroutine that inserts numbers until ctx ends or Stop is called, and records the outcomes in
// ledger. Several writers may share one ledger.
func StartWriter(ctx context.Context, ledger *Ledger, opts Options) *Writer {
	ctx, cancel := context.WithCancel(ctx)
	w := &Writer{ledger, cancel, make(chan struct{})}
	ledger.addWriter()
	go func() {
		defer close(w.done)
		defer ledger.removeWriter()
		w.run(ctx, opts)
	}()
	return w
}

// Stop stops the writer after its current attempt.
func (w *Writer) Stop() {
	w.cancel()
	<-w.done
}

func (w *Writer) run(ctx context.Context, opts Options) {
	s := Session{DSN: opts.DSN, Timeout: opts.Timeout}
	defer s.Close()
	for wait := opts.Interval; poll.Sleep(ctx, wait); {
		n, host := w.nextNumber(), ""
		sent, err := s.Do(ctx, func(ctx context.Context, c *pgx.Conn) error {
			host, _, _ = net.SplitHostPort(c.PgConn().Conn().RemoteAddr().String())
			return opts.Insert(ctx, c, n)
		})
		w.Record(n, host, sent, err)
		wait = opts.Interval
		if !sent {
			wait = max(opts.ReconnectDelay, opts.Interval)
		}
	}
}

// WaitAck waits until the given number of new inserts have been acknowledged. Inserts that began before the call are
// not counted.
func (w *Writer) WaitAck(ctx context.Context, count int) error {
	after := w.Tried()
	err := poll.Until(ctx, 5*time.Millisecond, func() (bool, error) { return w.countAcksAfter(after) >= count, nil })
	if err != nil {
		return errors.Join(fmt.Errorf("no write was acknowledged: %w", err), w.LastError())
	}
	return nil
}
