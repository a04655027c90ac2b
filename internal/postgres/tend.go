package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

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
		trouble, err := p.tend(ctx)
		p.trouble.Store(&trouble)
		reason := trouble
		if err != nil { // a restart is one: whether it lasts is seen by the next login
			reason = err.Error()
		}
		if reason != said && reason != "" && ctx.Err() == nil {
			p.log.Warn("could not check or repair Matriarch's access to PostgreSQL", "reason", reason)
		}
		said = reason
	}
}

func (p *Postgres) tend(ctx context.Context) (trouble string, err error) {
	server, now := p.sentinel.Status(), p.Applied()
	if server.Postmaster == 0 {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, tendLimit)
	defer cancel()
	if now.Phase != "" {
		trouble, err = p.m.Tend(ctx, server.Role == fence.RolePrimary && now.Phase == decide.Open)
	}
	return trouble, errors.Join(err, p.m.MaintainAccessRules(ctx))
}

// login says what is wrong with the way into PostgreSQL; empty: nothing.
func (p *Postgres) login(o pgmanager.Observation) string {
	if o.Refused {
		return fmt.Sprintf("PostgreSQL refuses Matriarch's logins (%s): as another superuser run ALTER ROLE %s SUPERUSER LOGIN on the primary. If no superuser can log in, stop PostgreSQL on the primary (pg_ctl stop): Matriarch repairs the roles. If the group has no primary, start the host of the last one",
			o.Reason, p.cfg.Superuser)
	}
	if t := p.trouble.Load(); t != nil && o.Running {
		return *t
	}
	return ""
}
