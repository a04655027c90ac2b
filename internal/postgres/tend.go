package postgres

import (
	"context"
	"errors"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/pgmanager"
	"matriarch/pgmanager/fence"
)

const (
	// tendEvery is how often the way into PostgreSQL is looked after: a person may change a role at any time.
	tendEvery = 15 * time.Second
	tendLimit = 10 * time.Second
)

// Tend looks after the agent's way into PostgreSQL until ctx ends. No decision waits for it.
func (p *Postgres) Tend(ctx context.Context) error {
	t := time.NewTicker(tendEvery)
	defer t.Stop()
	said := ""
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
		found, err := p.tend(ctx)
		p.access.Store(&found)
		reason := found.String()
		if err != nil { // a restart is one: whether it lasts is seen by the next login
			reason = err.Error()
		}
		if reason != said && reason != "" && ctx.Err() == nil {
			p.log.Warn("could not check or repair Matriarch's access to PostgreSQL", "reason", reason)
		}
		said = reason
	}
}

func (p *Postgres) tend(ctx context.Context) (found fsm.Condition, err error) {
	server, now := p.sentinel.Status(), p.AppliedConf()
	if server.Postmaster == 0 {
		return found, nil
	}
	ctx, cancel := context.WithTimeout(ctx, tendLimit)
	defer cancel()
	if now.Phase != "" {
		found, err = p.m.Server.Maintain(ctx, server.Role == fence.RolePrimary && now.Phase == decide.Open)
	}
	return found, errors.Join(err, p.m.Access.Maintain(ctx))
}

// checkLogin returns the condition that hinders logins to PostgreSQL, or the zero Condition.
func (p *Postgres) checkLogin(o pgmanager.Observation) fsm.Condition {
	if o.Refused {
		return fsm.LoginRefused.With(o.Reason, p.cfg.Superuser)
	}
	if found := p.access.Load(); found != nil && o.Running {
		return *found
	}
	return fsm.Condition{}
}
