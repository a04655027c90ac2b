package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy/access"
	"matriarch/internal/util/tcpalive"
)

const (
	// After all servers have refused a client, the proxy tries again after firstRetryDelay. The delay doubles up to
	// maxRetryDelay. A change of the targets ends the delay early.
	firstRetryDelay, maxRetryDelay = 50 * time.Millisecond, 500 * time.Millisecond

	// hbaGracePeriod is how long the proxy retries when a newly listed server rejects a client by pg_hba.conf. The
	// server's agent admits clients in that file only after it has seen the new cluster state.
	hbaGracePeriod = 2 * time.Second
)

var (
	errNoServer = errors.New("cannot connect now")       // no server accepted the client within WaitLimit
	errClient   = errors.New("client connection failed") // the client disconnected or sent invalid data
	errIsCancel = errors.New("the client sent a cancel request instead of a startup " +
		"packet") // the client sent it after encryption was declined
	errStopping   = errors.New("the server is shutting down or being demoted")
	errClientGone = fmt.Errorf("%w: the client disconnected while waiting for a server", errClient)
)

// attach calls try for one server after the other until it succeeds, waiting for up to WaitLimit. The wait begins again
// as long as it has begun during the pause of a major upgrade.
func (v *clientConn) attach(try func(s *assignment, waitDeadline time.Time) error) (*assignment, error) {
	waitDeadline := time.Now().Add(v.l.WaitLimit)
	waitLimit, isUpgrading := v.l.WaitLimit, v.l.source.UpgradeWaitLimit() > 0
	waitTimer := time.NewTimer(v.l.WaitLimit)
	defer waitTimer.Stop()
	tried := map[targetKey]bool{}
	pause := firstRetryDelay
	waiting := false
	var last error
	for {
		s, changed := v.l.balancer.assign(v.ctx, tried)
		if s != nil {
			err := try(s, waitDeadline)
			if err == nil {
				return s, nil
			}
			v.requestProbe(s)
			s.release()
			if v.ctx.Err() != nil || errors.Is(err, errClient) || errors.Is(err, errIsCancel) {
				return nil, err
			}
			tried[s.key()] = true
			if last == nil || time.Now().Before(waitDeadline) {
				// An attempt that ends after the deadline was probably cut short, so an earlier error is more useful.
				last = fmt.Errorf("%s at %s: %w", s.Name, s.Addr, err)
			}
			continue
		}
		if !waiting {
			waiting = true
			v.l.count.waiting.Add(1)
			defer v.l.count.waiting.Add(-1)
		}
		var retry <-chan time.Time
		if len(tried) > 0 {
			retry = time.After(pause)
			pause = min(2*pause, maxRetryDelay)
		}
		switch timedOut, err := v.waitForRetry(changed, retry, waitTimer.C); {
		case err != nil:
			return nil, err
		case timedOut && isUpgrading:
			isUpgrading = v.l.source.UpgradeWaitLimit() > waitLimit+v.l.WaitLimit
			waitLimit += v.l.WaitLimit
			waitDeadline = time.Now().Add(v.l.WaitLimit)
			waitTimer.Reset(v.l.WaitLimit)
		case timedOut && last != nil:
			return nil, fmt.Errorf("%w: the proxy waited %s for %s; last error: %w",
				errNoServer, fsm.FormatDuration(waitLimit), v.l.Kind.describe(), last)
		case timedOut:
			return nil, fmt.Errorf("%w: the proxy waited %s for %s, but none is available",
				errNoServer, fsm.FormatDuration(waitLimit), v.l.Kind.describe())
		}
		clear(tried)
	}
}

// waitForRetry makes a client wait for a usable server. It blocks until the list of servers changes, the timer for the
// next attempt fires, or the client's total waiting time expires. It returns true only in the last case. If the client
// disconnects, it returns an error immediately, which frees the client's connection slot.
func (v *clientConn) waitForRetry(changed <-chan struct{}, retry, expired <-chan time.Time) (bool, error) {
	gone, stop := watchHangup(v.ctx, v.client)
	defer stop()
	select {
	case <-changed:
	case <-retry:
	case <-expired:
		return true, nil
	case <-gone:
		return false, errClientGone
	case <-v.ctx.Done():
		return false, v.ctx.Err()
	}
	return false, nil
}

// tryServer connects to the assigned server and forwards the client's startup packets, until the server has accepted
// encryption or answered the StartupMessage. Before that point, the caller can still retry with another server: unless
// the error is errClient (the client's connection failed), v.packet holds the packet to send there.
func (v *clientConn) tryServer(s *assignment, waitDeadline time.Time) (*net.TCPConn, error) {
	ctx, cancel := context.WithDeadline(s.ctx, v.attemptDeadline(waitDeadline))
	defer cancel()
	// A stopping server would refuse the session inside TLS, where the proxy cannot see the error and retry.
	if v.l.source.Stopping(ctx, s.Target) {
		return nil, errStopping
	}
	server, err := v.l.connect(ctx, s.Addr)
	if err != nil {
		return nil, err
	}
	// Close the connection if the server loses its role. A deadline would not release the server while the proxy is
	// waiting for the client's next packet.
	defer context.AfterFunc(s.ctx, func() { _ = server.Close() })()
	if err := v.forwardStartup(s, server, waitDeadline); err != nil {
		_ = server.Close()
		return nil, err
	}
	return server, nil
}

// attemptDeadline returns the time by which a server must respond: ConnectTimeout from now, but no later than
// waitDeadline.
func (v *clientConn) attemptDeadline(waitDeadline time.Time) time.Time {
	if t := time.Now().Add(v.l.ConnectTimeout); t.Before(waitDeadline) {
		return t
	}
	return waitDeadline
}

// forwardStartup relays startup packets and responses until the server accepts encryption or responds to the
// StartupMessage. If the server refuses the session only temporarily, forwardStartup returns the refusal as an error
// and does not pass it to the client.
func (v *clientConn) forwardStartup(s *assignment, server *net.TCPConn, waitDeadline time.Time) error {
	for {
		if v.packet.packetKind == wantCancel {
			return errIsCancel
		}
		if v.packet.packetKind != wantEncryption {
			if err := v.checkPassThrough(s, server, waitDeadline); err != nil {
				return err
			}
		}
		setDeadline(s.ctx, server, v.attemptDeadline(waitDeadline))
		if _, err := server.Write(v.packet.raw); err != nil {
			return fmt.Errorf("could not send the startup packet to the server: %w", err)
		}
		switch v.packet.packetKind {
		case wantTLS, wantStatus, wantGateway, wantResume: // The server refuses Matriarch's own requests.
			return nil
		case wantSession:
			a, err := readResponse(server)
			if err != nil {
				return err
			}
			if s.isTemporary(a.state) {
				return errors.New(a.message)
			}
			return v.sendToClient(a.raw)
		case wantEncryption:
			answer := make([]byte, 1)
			if _, err := server.Read(answer); err != nil {
				return fmt.Errorf("could not read the server's response to the encryption request: %w", err)
			}
			if answer[0] != 'N' {
				if err := v.checkPassThrough(s, server, waitDeadline); err != nil {
					return err
				}
			}
			if err := v.sendToClient(answer); err != nil || answer[0] != 'N' {
				return err
			}
			if err := v.readNextPacket(); err != nil {
				return fmt.Errorf("%w: %w", errClient, err)
			}
		}
	}
}

// checkPassThrough applies the server's access rules to the last packet that the proxy can read of a client.
func (v *clientConn) checkPassThrough(s *assignment, server *net.TCPConn, waitDeadline time.Time) error {
	ctx, cancel := context.WithDeadline(s.ctx, v.attemptDeadline(waitDeadline))
	defer cancel()
	policy, err := v.l.policies.get(ctx, s.Addr)
	if err != nil {
		return err
	}
	var startup startupParameters
	encryption := access.TLS
	if v.packet.packetKind == wantSession {
		encryption = access.Unencrypted
		// PostgreSQL accepts some malformed packets, whose role the rules could not be applied to.
		startup, err = parseStartup(v.packet.raw)
		if err != nil && len(policy.Rules) > 0 {
			return fmt.Errorf("%w: %w", errClient, err)
		}
	} else if v.packet.packetKind == wantEncryption && v.packet.asksForGSS() {
		encryption = access.GSS
	}
	err = v.checkAccess(policy, server, encryption, startup)
	if err != nil && !s.isTemporary(stateInvalidAuthorization) {
		return fmt.Errorf("%w: %w", errClient, err)
	}
	return err
}

// isTemporary reports whether the server may soon accept a client that it has refused with this SQLSTATE.
func (s *assignment) isTemporary(state string) bool {
	return state == stateCannotConnectNow || state == stateInvalidAuthorization &&
		time.Since(s.listedAt) < hbaGracePeriod
}

func (v *clientConn) sendToClient(b []byte) error {
	setDeadline(v.ctx, v.client, time.Now().Add(v.l.StartupTimeout))
	if _, err := v.client.Write(b); err != nil {
		return fmt.Errorf("%w: %w", errClient, err)
	}
	return nil
}

// connect opens a TCP connection to a PostgreSQL server, which ends if that server's host vanishes.
func (l *listener) connect(ctx context.Context, addr string) (*net.TCPConn, error) {
	c, err := l.dialer(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	server, ok := c.(*net.TCPConn)
	if !ok {
		_ = c.Close()
		return nil, fmt.Errorf("connection to %s has type %T, expected a TCP connection", addr, c)
	}
	if err := tcpalive.Watch(server, tcpalive.DefaultTimeout); err != nil {
		_ = server.Close()
		return nil, err
	}
	return server, nil
}
