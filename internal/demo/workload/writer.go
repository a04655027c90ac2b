package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/poll"
)

// Options configures a Writer.
type Options struct {
	DSN            string
	Interval       time.Duration // between two numbers
	Timeout        time.Duration // of one attempt
	ReconnectDelay time.Duration // after a failed connection attempt; 0 means Interval
	Insert         func(ctx context.Context, c *pgx.Conn, n int64) error
}

// Writer is a client that writes consecutive numbers, and continues after errors.
type Writer struct {
	*Ledger
	end  context.CancelFunc
	done chan struct{}
}

// StartWriter starts a Writer. Several writers may share one ledger.
func StartWriter(ctx context.Context, numbers *Ledger, how Options) *Writer {
	ctx, cancel := context.WithCancel(ctx)
	w := &Writer{numbers, cancel, make(chan struct{})}
	numbers.addWriter()
	go func() {
		defer close(w.done)
		defer numbers.removeWriter()
		w.run(ctx, how)
	}()
	return w
}

// Stop stops the writer after its current attempt.
func (w *Writer) Stop() {
	w.end()
	<-w.done
}

func (w *Writer) run(ctx context.Context, how Options) {
	s := Session{DSN: how.DSN, Timeout: how.Timeout}
	defer s.Close()
	for wait := how.Interval; poll.Sleep(ctx, wait); {
		n, host := w.next(), ""
		sent, err := s.Do(ctx, func(ctx context.Context, c *pgx.Conn) error {
			host, _, _ = net.SplitHostPort(c.PgConn().Conn().RemoteAddr().String())
			return how.Insert(ctx, c, n)
		})
		w.record(n, host, sent, err)
		wait = how.Interval
		if !sent {
			wait = max(how.ReconnectDelay, how.Interval)
		}
	}
}

// WaitAck waits until count numbers are acknowledged whose attempts began after the call.
func (w *Writer) WaitAck(ctx context.Context, count int) error {
	after := w.Tried()
	err := poll.Until(ctx, 5*time.Millisecond, func() (bool, error) { return w.countAcksAfter(after) >= count, nil })
	if err != nil {
		return errors.Join(fmt.Errorf("no write was acknowledged: %w", err), w.LastError())
	}
	return nil
}
