// Package probe checks, on behalf of the Raft leader, whether a primary is reachable from this node.
package probe

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
)

// Prober answers the Raft leader's question whether this standby can reach its primary.
type Prober struct {
	State  func() *fsm.State
	Listen string // the node's peer address; probes use its IP address as their source
	PG     *pgmanager.Instance
}

const (
	probeTimeout = 500 * time.Millisecond
	// secondAttemptAfter is how long a probe waits for an answer before it opens another connection.
	secondAttemptAfter = 350 * time.Millisecond
	// maxReceiverSilence is how long before a probe the walreceiver's last message may have arrived to prove that the
	// primary is alive. An idle primary sends messages less often, so then only the connection attempt counts.
	maxReceiverSilence = 500 * time.Millisecond
	// receiverTimeout is how long the local standby may take to report on its walreceiver.
	receiverTimeout = 200 * time.Millisecond
	// maxStall is by how much a probe may exceed its timeout and still report the primary as dead. A longer delay means
	// that this host itself stalled, and cannot know whether the primary was slow.
	maxStall = 100 * time.Millisecond
)

// Probe checks whether a primary is alive. It sends a request to the primary's port that only a running postmaster can
// answer, and reads when the local WAL receiver last got a message.
func (pr *Prober) Probe(ctx context.Context, primary fsm.NodeID) (decide.Probe, error) {
	p, known := pr.State().Nodes[primary]
	if !known {
		return decide.Probe{}, errors.New("could not probe the primary: it is not a node of this cluster")
	}
	port := func(ctx context.Context) error { return SendSSLRequest(ctx, pr.Listen, p.Postgres) }
	return checkPrimary(ctx, withSecondAttempt(port), func(ctx context.Context) (ago time.Duration, streams bool) {
		rec := pr.PG.Monitor.Observe(ctx).Receiver
		// An upstream standby sends messages even if the primary is dead.
		if rec == nil || strings.HasPrefix(rec.SlotName, pgformat.RelayPrefix) {
			return 0, false
		}
		return rec.LastMsgAge, true
	})
}

// checkPrimary combines two tests of whether a primary is alive. The function tryPort connects to the primary. If that
// fails, receiverSilence asks the local standby for the age of its walreceiver's last message. Both must return when
// their context ends. Unless the port is closed, checkPrimary returns an error if this host itself was so slow that a
// timeout says nothing about the primary.
func checkPrimary(
	ctx context.Context, tryPort func(context.Context) error,
	receiverSilence func(context.Context) (time.Duration, bool),
) (decide.Probe, error) {
	began := time.Now()
	portCtx, cancelPort := context.WithTimeout(ctx, probeTimeout)
	defer cancelPort()
	err := tryPort(portCtx)
	if err == nil {
		return decide.Probe{Finding: fsm.ReasonPortAnswers.With()}, nil
	}
	waited := time.Since(began)
	ctx, cancel := context.WithTimeout(ctx, receiverTimeout)
	defer cancel()
	if ago, streams := receiverSilence(ctx); streams && ago < waited+maxReceiverSilence {
		return decide.Probe{Finding: fsm.ReasonReceiverActive.With(ago.Milliseconds())}, nil
	}
	isClosed := errors.Is(err, syscall.ECONNREFUSED)
	if !isClosed && (waited > probeTimeout+maxStall || ctx.Err() != nil) {
		return decide.Probe{}, errors.New("could not probe the primary: this host is too slow for a reliable result")
	}
	return decide.Probe{Dead: true, Closed: isClosed, Finding: explainNetError(err)}, nil
}

// withSecondAttempt returns a function that calls tryPort, calls it again if the first call is slow, and returns the
// earlier result. TCP repeats a lost SYN only after a second, so one attempt would miss the end of a short outage.
func withSecondAttempt(tryPort func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		results := make(chan error, 2)
		attempt := func() { results <- tryPort(ctx) }
		go attempt()
		second := time.AfterFunc(secondAttemptAfter, attempt)
		defer second.Stop()
		return <-results
	}
}

// SendSSLRequest sends an SSLRequest message, which a PostgreSQL backend answers with one byte.
func SendSSLRequest(ctx context.Context, from, addr string) error {
	var d net.Dialer
	if ip := transport.SourceOf(from); ip != nil {
		d.LocalAddr = &net.TCPAddr{IP: ip}
	}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	if end, ok := ctx.Deadline(); ok {
		_ = c.SetDeadline(end)
	}
	if _, err := c.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil {
		return err
	}
	_, err = io.ReadFull(c, make([]byte, 1))
	return err
}

// explainNetError describes why the connection to a primary failed. It omits the network addresses, which the operator
// already knows.
func explainNetError(err error) fsm.Reason {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		return fsm.ReasonPortTimeout.With(probeTimeout.Milliseconds())
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err
	}
	return fsm.ReasonPortError.With(err)
}
