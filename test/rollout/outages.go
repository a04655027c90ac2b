package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// measureOutage takes a group's primary down, measures the effect on clients until another node is the primary, and
// then brings the former primary back.
func (s *session) measureOutage(ctx context.Context, group int, takeDown, bringBack func(*host) error) (string, error) {
	p, err := s.primary(ctx, s.nodes[0], group)
	if err != nil {
		return "", err
	}
	_, _, summary, err := s.measureWrites(ctx, func() error {
		if err := takeDown(p); err != nil {
			return err
		}
		return s.waitFor(ctx, time.Minute, "another node is the primary", func() error {
			now, err := s.primary(ctx, s.otherNode(p), group)
			if err == nil && now == p {
				err = errors.New("the primary is still " + p.name)
			}
			return err
		})
	})
	if err != nil {
		return summary, err
	}
	began := time.Now()
	if err := bringBack(p); err != nil {
		return summary, err
	}
	err = s.waitHealthy(ctx, s.otherNode(p))
	return fmt.Sprintf("%s; redundant again %.1f s later", summary, time.Since(began).Seconds()), err
}

func (s *session) stopPrimary(ctx context.Context) (string, error) {
	var took time.Duration
	summary, err := s.measureOutage(ctx, 0, func(h *host) error {
		began := time.Now()
		_, err := h.ssh(ctx, "systemctl stop matriarch && "+noProcessesScript+
			" && journalctl --sync"+
			" && journalctl -u matriarch -o cat | grep -q 'switched over to another node before shutdown'")
		took = time.Since(began)
		return err
	}, func(h *host) error {
		_, err := h.ssh(ctx, "systemctl start matriarch")
		return err
	})
	return fmt.Sprintf("stopped in %.1f s; %s", took.Seconds(), summary), err
}

func (s *session) reboot(ctx context.Context) (string, error) {
	var old string
	return s.measureOutage(ctx, 0, func(h *host) (err error) {
		old, err = h.ssh(ctx, "cat /proc/1/stat | cut -d' ' -f22; systemctl reboot")
		return err
	}, func(h *host) error {
		return s.waitFor(ctx, 2*time.Minute, h.name+" has rebooted", func() error {
			now, err := h.ssh(ctx, "cat /proc/1/stat | cut -d' ' -f22")
			if err == nil && now == old {
				err = errors.New("the host has not shut down yet")
			}
			return err
		})
	})
}

func (s *session) powerCut(ctx context.Context) (string, error) {
	return s.measureOutage(ctx, 0, (*host).powerCut, func(h *host) error { return h.boot(ctx) })
}

// freezeAgent suspends the agent's process to simulate a deadlock, and returns the node's previous state.
func (s *session) freezeAgent(ctx context.Context, h *host) (nodeState, error) {
	was, err := s.nodeState(ctx, h)
	if err == nil {
		_, err = h.ssh(ctx, fmt.Sprintf("kill -STOP %d", was.Processes.Agent))
	}
	return was, err
}

// waitForNewAgent waits until systemd's watchdog has replaced a frozen agent.
func (s *session) waitForNewAgent(ctx context.Context, h *host, was nodeState) (now nodeState, err error) {
	err = s.waitFor(ctx, time.Minute, h.name+" has a new agent", func() (err error) {
		now, err = s.nodeState(ctx, h)
		if err == nil && (now.Processes.Agent == was.Processes.Agent || now.Postmaster == 0) {
			err = errors.New("the agent was not replaced, or PostgreSQL is not running")
		}
		return err
	})
	if err != nil {
		return now, err
	}
	_, err = h.ssh(ctx, `test "$(systemctl show -p NRestarts --value matriarch)" -gt 0 && `+
		`journalctl -u matriarch -o cat | grep -qi 'watchdog timeout'`)
	return now, err
}

// hungStandby freezes the agent of a standby. PostgreSQL must keep running with the same postmaster, and no client may
// see an error.
func (s *session) hungStandby(ctx context.Context) (string, error) {
	p, err := s.primary(ctx, s.nodes[0], 0)
	if err != nil {
		return "", err
	}
	h := s.nodes[slices.IndexFunc(s.nodes, func(h *host) bool { return h.group == 0 && h != p && h != s.nodes[0] })]
	began := time.Now()
	var took time.Duration
	_, failed, summary, err := s.measureWrites(ctx, func() error {
		was, err := s.freezeAgent(ctx, h)
		if err != nil {
			return err
		}
		now, err := s.waitForNewAgent(ctx, h, was)
		if err == nil && now.Postmaster != was.Postmaster {
			err = fmt.Errorf("%s: now %s, previously %s", h.name, now.serverState(), was.serverState())
		}
		took = time.Since(began)
		return errors.Join(err, s.waitHealthy(ctx, s.otherNode(h)))
	})
	if err == nil && failed > 0 {
		err = errors.New(summary)
	}
	return fmt.Sprintf("new agent after %.0f s, same postmaster; %s", took.Seconds(), summary), err
}

// hungPrimary freezes the agent of a primary. The sentinel stops PostgreSQL when the lease expires, another node takes
// over, and the watchdog restarts the agent.
func (s *session) hungPrimary(ctx context.Context) (string, error) {
	var was nodeState
	_, group := s.extraNode()
	return s.measureOutage(ctx, group, func(h *host) (err error) {
		was, err = s.freezeAgent(ctx, h)
		return err
	}, func(h *host) error {
		_, err := s.waitForNewAgent(ctx, h, was)
		return err
	})
}
