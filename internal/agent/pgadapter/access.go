package pgadapter

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/fence"
)

const (
	// accessCheckInterval is the time between two checks of the agent's access to PostgreSQL. It is short because a
	// user may alter a role at any time.
	accessCheckInterval = 15 * time.Second
	accessCheckTimeout  = 10 * time.Second
)

// AccessKeeper periodically checks that the agent can still log in to PostgreSQL, and restores the agent's access if
// necessary. It runs in its own goroutine, so a slow check never delays the agent's main loop.
type AccessKeeper struct {
	server
	conf      *Configurator
	superuser string
	jobs      *jobwatch.Tracker
	problem   atomic.Pointer[fsm.Condition] // the result of the last check
}

// Run checks the access periodically until ctx ends.
func (k *AccessKeeper) Run(ctx context.Context) error {
	lastLogged := ""
	for poll.Sleep(ctx, accessCheckInterval) {
		problem, err := k.checkAndRepair(ctx)
		k.problem.Store(&problem)
		k.jobs.Record(fsm.JobAccess, err)
		reason := problem.String()
		if err != nil {
			reason = err.Error()
		}
		if reason != lastLogged && reason != "" && ctx.Err() == nil {
			k.log.Warn("could not check or repair the roles and access that Matriarch needs to log in to PostgreSQL",
				"reason", reason)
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

// checkLogin returns a condition if PostgreSQL refuses the agent's login or the last access check found a problem.
// Otherwise it returns the zero Condition.
func (k *AccessKeeper) checkLogin(o pgmanager.Observation) fsm.Condition {
	if o.Refused {
		return fsm.LoginRefused.With(o.Reason, coded.Role(k.superuser))
	}
	if problem := k.problem.Load(); problem != nil && o.Running {
		return *problem
	}
	return fsm.Condition{}
}
