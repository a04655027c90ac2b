package postgres

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/fence"
)

const (
	// accessCheckInterval is short because a user may alter a role at any time.
	accessCheckInterval = 15 * time.Second
	accessCheckTimeout  = 10 * time.Second
)

// AccessKeeper checks and repairs the agent's access to PostgreSQL. No decision waits for it.
type AccessKeeper struct {
	server
	conf      *Configurator
	superuser string
	problem   atomic.Pointer[fsm.Condition] // the result of the last check
}

// Run checks the access periodically until ctx ends.
func (k *AccessKeeper) Run(ctx context.Context) error {
	lastLogged := ""
	for poll.Sleep(ctx, accessCheckInterval) {
		problem, err := k.checkAndRepair(ctx)
		k.problem.Store(&problem)
		reason := problem.String()
		if err != nil { // An error is only logged, because a restart causes one too. The next login shows if it lasts.
			reason = err.Error()
		}
		if reason != lastLogged && reason != "" && ctx.Err() == nil {
			k.log.Warn("could not check or repair Matriarch's access to PostgreSQL", "reason", reason)
		}
		lastLogged = reason
	}
	return ctx.Err()
}

func (k *AccessKeeper) checkAndRepair(ctx context.Context) (problem fsm.Condition, err error) {
	status, c := k.sentinel.Status(), k.conf.AppliedConf()
	if status.Postmaster == 0 {
		return problem, nil
	}
	ctx, cancel := context.WithTimeout(ctx, accessCheckTimeout)
	defer cancel()
	if c.Phase != "" {
		problem, err = k.pg.Server.Maintain(ctx, status.Role == fence.RolePrimary && c.Phase == decide.Open)
	}
	return problem, errors.Join(err, k.pg.Access.Maintain(ctx))
}

// checkLogin returns the condition that hinders logins to PostgreSQL, or the zero Condition.
func (k *AccessKeeper) checkLogin(o pgmanager.Observation) fsm.Condition {
	if o.Refused {
		return fsm.LoginRefused.With(o.Reason, k.superuser)
	}
	if problem := k.problem.Load(); problem != nil && o.Running {
		return *problem
	}
	return fsm.Condition{}
}
