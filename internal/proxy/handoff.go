package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/internal/proxy/wire"
	"matriarch/internal/util/poll"
)

const (
	// obstacleWait is how long a session may take to get rid of an obstacle, such as a lock.
	obstacleWait, obstacleInterval = 3 * time.Second, 250 * time.Millisecond
	// followDelay lets the gateways learn of a new primary before they choose a node for its sessions.
	followDelay = time.Second
	// followInterval is the time between two sessions that follow the primary. It outlasts a handoff with its login, so
	// that no session waits for the handoffs of others.
	followInterval = 50 * time.Millisecond
	// A session that begins within followWindow of a new primary may have chosen its node before the change.
	followWindow = 2 * time.Second
	// A session tries again if its gateway has chosen another node, perhaps because the primary's host was slow. The
	// attempts are limited, because the gateway may not know that host.
	maxFollowRetries, followRetryDelay = 3, 10 * time.Second
)

// resumption is the first packet of a handoff. The session's startup packet and its state follow. The proxies of two
// releases exchange it, so fields may be added but must not change.
type resumption struct {
	Ticket login.Ticket `json:"ticket"`
	Group  fsm.GroupID  `json:"group"`
	Epoch  fsm.Epoch    `json:"epoch,omitzero"` // zero for a reader
	// FollowRetries is how often the session may still try to reach the primary's host.
	FollowRetries int `json:"follow_retries,omitempty"`
}

// leaveAfter makes the session leave this proxy between two transactions once trigger has ended, unless stop is called
// before. The session of a verifying gateway is handed off if it can be. Any other ends with the given detail.
func (c *movableConn) leaveAfter(trigger context.Context, detail string) (stop func() bool) {
	return context.AfterFunc(trigger, func() {
		c.detach(c.ctx)
		c.session.Dismiss(c.ctx, detail)
	})
}

// followPrimary hands off a session whose new primary is on another host, so that the gateway can connect it there.
func (c *movableConn) followPrimary(s *assignment, delay time.Duration, retries int) {
	c.followRetries = 0
	if c.isFromGateway && c.l.Kind == Primary && !s.IsLocal {
		c.followRetries = retries
		go func() {
			if poll.Sleep(s.ctx, delay) && c.l.followTurns.Wait(s.ctx) == nil {
				c.detach(s.ctx)
			}
		}()
	}
}

// detach returns when the session has ended or is detached, or when it is clear that it cannot be handed off.
func (c *movableConn) detach(ctx context.Context) {
	if !c.isFromGateway || c.session.Detach(ctx, c.l.handoffs) {
		return
	}
	firstFailure := time.Now()
	_ = poll.Until(ctx, obstacleInterval, func() (bool, error) {
		return c.session.Detach(ctx, c.l.handoffs) || time.Since(firstFailure) > obstacleWait, nil
	})
}

// sendHandoff gives a detached session to its gateway, with all that the client has sent since its last transaction.
func (c *movableConn) sendHandoff() error {
	state, fromClient := c.session.Export()
	setDeadline(c.ctx, c.client, time.Time{}) // The client may take any time to read its last result.
	if _, err := c.stream.Write(wire.NewMessage(wire.TypeLeaving, nil)); err != nil {
		return err
	}
	unread, err := io.ReadAll(io.LimitReader(fromClient, wire.MaxHandoffSize)) // The gateway rejects that much.
	if err != nil {
		return err
	}
	ticket := c.credential.IssueTicket(time.Now())
	first, _ := json.Marshal(resumption{ticket, c.assigned.Group, c.assigned.Epoch, c.followRetries})
	handoff := slices.Concat(newPacket(codeResume, first), c.packet.raw, wire.NewMessage(wire.TypeState, state))
	messages := append(wire.NewMessage(wire.TypeHandoff, handoff), wire.NewMessage(wire.TypeUnread, unread)...)
	_, err = c.stream.Write(messages)
	return err
}

// readResumption decodes the current packet, and reads the startup packet that follows.
func (c *movableConn) readResumption() (err error) {
	c.resumption = new(resumption)
	if json.Unmarshal(c.packet.raw[packetHeaderLen:], c.resumption) != nil {
		return errMalformed
	}
	c.packet, err = readPacket(c.stream)
	if err == nil && c.packet.packetKind != wantSession {
		return errMalformed
	}
	return err
}

// checkServer returns an error unless the session may continue on a server. As in a move, it survives no failover.
func (r *resumption) checkServer(t Target) error {
	switch {
	case r == nil:
		return nil
	case t.Group != r.Group || t.Epoch.Less(r.Epoch) || t.IsOpening:
		return errors.New("the server belongs to another group, or is not ready for the session")
	case r.Epoch.Less(t.Epoch) && t.PromotedBy == "":
		return fmt.Errorf("%w: %w", errClient, refuseResumption(errors.New("the primary has failed meanwhile")))
	}
	return nil
}

// resume restores a session whose ticket the server has accepted. Only then does it read the state, which may be large.
func (c *movableConn) resume(server session.Server) error {
	setDeadline(c.ctx, c.client, time.Now().Add(c.l.StartupTimeout))
	state, err := wire.Read(c.stream, wire.MaxHandoffSize)
	if err != nil {
		return err
	}
	setDeadline(c.ctx, c.client, time.Time{})
	err = c.session.Resume(server.Lifetime, server, state.Body())
	if session.PreventsResumption(err) {
		return refuseResumption(err)
	}
	return err // The gateway tries again after any error but a refusal.
}

func refuseResumption(cause error) login.Refusal {
	encoded, _ := NewHandoffFailure(cause.Error()).Encode(nil) // This fails only for a message of 1 GB.
	return login.Refusal{Message: encoded}
}
