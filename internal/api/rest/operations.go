package rest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/rpc"
)

const (
	switchoverTimeout = 20 * time.Second // Patroni's clients wait little longer for an answer.
	unloggedTimeout   = time.Second      // A failover must not wait long for the names of unlogged tables.
	restartTimeout    = 5 * time.Minute  // the default of Patroni's primary_start_timeout
)

// localGroup returns this node's status and its group, which is what Patroni's clients regard as the cluster. It
// returns an error on an arbiter, and on a node that has no replicated state yet.
func (s *Server) localGroup(ctx context.Context) (_ view.Status, _ fsm.Group, err error) {
	st := s.cfg.Source.Status(ctx)
	n, ok := st.OwnNode()
	switch {
	case !ok:
		err = message.Errorf("node %s has not received the cluster state yet:\nHINT: send the request to another node",
			st.Name)
	case n.IsArbiter():
		err = message.Errorf("node %s is an arbiter and runs no PostgreSQL:\nHINT: send the request to another node",
			st.Name)
	}
	return st, ownGroup(st), err
}

// primaryChange is the body of POST /switchover and POST /failover.
type primaryChange struct {
	Leader      string `json:"leader"`
	Candidate   string `json:"candidate"`
	Member      string `json:"member"` // the name that older clients use for Candidate
	ScheduledAt string `json:"scheduled_at"`
	Force       bool   `json:"force"` // Ends blocking transactions. Patroni has no such key.
}

// check returns the errors with which Patroni would refuse this switchover or failover request, in Patroni's order,
// because the first determines the status code. The argument planErr is the error from validating the request as a
// switchover, which the caller does for a failover too.
func (c primaryChange) check(isFailover bool, s *fsm.State, g fsm.Group, planErr error) (errs []error) {
	refuseIf := func(isWrong bool, status int, text string) {
		if isWrong {
			errs = append(errs, statusError{status, errors.New(text)})
		}
	}
	to, isKnown := s.NodeByName(c.Candidate)
	isPaused := errors.Is(planErr, ops.ErrPaused)
	refuseIf(isFailover && c.Candidate == "", http.StatusBadRequest,
		"Failover could be performed only to a specific candidate")
	refuseIf(!isFailover && c.Leader == "", http.StatusBadRequest,
		"Switchover could be performed only from a specific leader")
	refuseIf(isFailover && c.ScheduledAt != "", http.StatusBadRequest, "Failover can't be scheduled")
	refuseIf(isPaused && !isFailover, http.StatusBadRequest, "Can't schedule switchover in the paused state")
	refuseIf(c.Leader != "" && c.Leader == c.Candidate, http.StatusBadRequest,
		"Switchover target and source are the same")
	refuseIf(c.Leader != "" && c.Leader != s.Name(g.Lease.Holder), http.StatusPreconditionFailed,
		"leader name does not match")
	refuseIf(c.Candidate != "" && (!isKnown || to.Group != g.ID), http.StatusPreconditionFailed,
		"candidate does not exists")
	if !isPaused {
		errs = append(errs, planErr)
	}
	return errs
}

// changePrimary answers POST /switchover and POST /failover. A failover request that names the current primary in
// "leader" is run as a switchover.
func (s *Server) changePrimary(ctx context.Context, r request) (answer, error) {
	var c primaryChange
	keyErr := decodeRequiredBody(r.body, &c)
	if keyErr != nil && !ops.IsError[keyError](keyErr) {
		return answer{}, keyErr
	}
	c.Candidate = cmp.Or(c.Candidate, c.Member)
	st, g, err := s.localGroup(ctx)
	if err != nil {
		return answer{}, errlist.Join(keyErr, err)
	}
	runner := s.newRunner(r, false)
	to, _ := st.State.NodeByName(c.Candidate)
	at, scheduleErr := parseSchedule(c.ScheduledAt, "switchover")
	plan, err := runner.PlanSwitchover(g, ops.SwitchoverOptions{
		Candidate: to.ID, At: at, Force: c.Force, Timeout: switchoverTimeout,
		RequireUnpaused: c.ScheduledAt != "", AwaitElection: true,
	})
	isFailover, kind := r.pattern == "POST /failover", fsm.Switchover
	if isFailover && c.Leader == "" {
		kind = fsm.Failover
	}
	checkErr := errlist.Join(c.check(isFailover, st.State, g, err)...)
	if err := errlist.Join(keyErr, checkErr, scheduleErr); err != nil {
		put := fsm.ImmediateOperation(g.ID, kind, "")
		if to.Group == g.ID && c.Candidate != c.Leader { // Otherwise checkErr names the candidate.
			put.Operation.To = to.ID
		}
		if scheduleErr == nil { // Without a valid time, the request is checked as if it were due now.
			put.Operation.Due = at
		}
		return answer{}, ops.WithRefusals(err, st.State, put)
	}
	warning := make(chan string, 1)
	go func() { // A primary that hangs must not delay its failover.
		ctx, cancel := context.WithTimeout(ctx, unloggedTimeout)
		defer cancel()
		if text := runner.UnloggedWarning(ctx, st, g.ID); text != "" {
			warning <- "\nWarning: " + text
		}
		close(warning)
	}()
	if kind == fsm.Failover {
		current, _ := runner.Client.Cluster(ctx) // Only a read through the Raft log can fail.
		o := ops.FailoverOptions{Candidate: to.ID, Timeout: switchoverTimeout, AwaitElection: true}
		plan, err = runner.PlanFailover(ctx, current, g, o)
		if err != nil {
			return answer{}, statusError{http.StatusPreconditionFailed, err}
		}
	}
	a, err := runPrimaryChange(ctx, plan)
	if err == nil {
		a.body = fmt.Sprint(a.body, <-warning)
	}
	return a, err
}

// runPrimaryChange runs a switchover or a failover, and returns the result in Patroni's wording. As in Patroni, any new
// primary counts as a success, even if it is not the requested candidate.
func runPrimaryChange(ctx context.Context, plan *ops.OperationPlan) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, switchoverTimeout)
	defer cancel()
	op, reason := plan.Operation, "no other node became primary"
	res, err := plan.Run(ctx)
	if res.Abort != nil {
		reason = view.EndingText(res.Abort.Operation.Ending)
	}
	title, primary := strings.ToUpper(string(op.Kind[:1]))+string(op.Kind[1:]), res.Group.Lease.Holder
	switch {
	case ops.IsError[*ops.UnfinishedError](err):
		return answer{}, fmt.Errorf("%s status unknown after %.0f seconds; operation may still be in progress",
			title, switchoverTimeout.Seconds())
	case err != nil:
		return answer{}, withRefusalStatus(err, http.StatusPreconditionFailed)
	case !op.Due.IsZero():
		return answer{http.StatusAccepted, "Switchover scheduled"}, nil
	case res.PrimaryAfter == ops.NoPrimary, res.PrimaryAfter == ops.SamePrimary:
		return answer{}, fmt.Errorf("%s failed: %s", title, reason)
	}
	text := fmt.Sprintf("%sed over to %q", strings.TrimSuffix(title, "over"), res.State.Name(primary))
	if res.PrimaryAfter == ops.OtherPrimary {
		return answer{http.StatusOK, fmt.Sprintf("%s instead of %q", text, res.State.Name(op.To))}, nil
	}
	return answer{http.StatusOK, "Successfully " + string(op.Kind[:1]) + text[1:]}, nil
}

// parseSchedule parses the ISO 8601 time of a scheduled operation, which must be in the future and have a time zone. It
// returns the zero time for an empty text. The argument operation is used in error messages.
func parseSchedule(text, operation string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	for _, clock := range []string{"15:04:05", "15:04"} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", ""} {
			at, err := time.Parse("2006-01-02 "+clock+zone, strings.Replace(text, "T", " ", 1))
			switch {
			case err != nil:
			case zone == "":
				return at, badRequestf("Timezone information is mandatory for the scheduled %s", operation)
			case at.Before(time.Now()):
				return at, statusErrorf(http.StatusUnprocessableEntity, "Cannot schedule %s in the past", operation)
			default:
				return at.UTC(), nil
			}
		}
	}
	return time.Time{}, statusErrorf(http.StatusUnprocessableEntity,
		"Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601")
}

// cancelScheduled returns the handler that cancels the group's scheduled operation, if that is of the given kind.
func (s *Server) cancelScheduled(kind fsm.OperationKind, success, notFound string) writeHandler {
	return func(ctx context.Context, r request) (answer, error) {
		st, g, err := s.localGroup(ctx)
		if err != nil {
			return answer{}, err
		}
		runner := s.newRunner(r, false)
		op, drop, err := runner.PlanCancel(st.State, g, kind)
		if err != nil || op != g.Scheduled {
			return answer{}, statusErrorf(http.StatusNotFound, "%s", notFound)
		}
		return answer{http.StatusOK, success}, withRefusalStatus(runner.Submit(ctx, drop), http.StatusConflict)
	}
}

// restart answers POST /restart. It restarts this node's PostgreSQL or schedules the restart, if the request's filters,
// such as role and restart_pending, match now.
func (s *Server) restart(ctx context.Context, r request) (answer, error) {
	st, g, err := s.localGroup(ctx)
	if err != nil {
		return answer{}, err
	}
	o, err := parseRestart(r)
	if err != nil {
		return answer{}, err
	}
	o.RequireUnpaused, o.RequireUnscheduled = !o.At.IsZero(), !o.At.IsZero()
	o.Groups, o.Node = []fsm.GroupID{g.ID}, st.Node
	runner := s.newRunner(r, false)
	plan, err := runner.PlanRestart(ctx, st.State, o)
	switch {
	case errors.Is(err, ops.ErrPaused):
		return answer{}, statusErrorf(http.StatusInternalServerError, "Can't schedule restart in the paused state")
	case errors.Is(err, ops.ErrAlreadyScheduled):
		return answer{}, statusErrorf(http.StatusConflict, "Another restart is already scheduled")
	case errors.Is(err, ops.ErrStandbyScheduled):
		return answer{}, badRequestf("%w", err)
	case err != nil:
	case len(plan.Servers) == 0:
		return answer{}, errors.New("restart conditions are not satisfied")
	case !o.At.IsZero():
		return answer{http.StatusAccepted, "Restart scheduled"}, withRefusalStatus(plan.Run(ctx), http.StatusConflict)
	default:
		err = plan.Run(ctx)
	}
	switch aborted, isAborted := errors.AsType[*ops.AbortedError](err); {
	case isAborted:
		err = errors.New("restart failed: " + view.EndingText(aborted.Operation.Ending))
	case ops.IsError[*ops.UnfinishedError](err) && g.Lease.Holder == st.Node:
		err = errors.New("postgres is still starting")
	case ops.IsError[*ops.UnfinishedError](err):
		err = fmt.Errorf("postgres is still starting: %w", err)
	case err != nil:
		err = fmt.Errorf("restart failed: %w", err)
	}
	return answer{http.StatusOK, "restarted successfully"}, err
}

// parseRestart reads the body of POST /restart.
func parseRestart(r request) (o ops.RestartOptions, err error) {
	var body map[string]any
	if err := decodeBody(r.body, &body); err != nil {
		return o, err
	}
	o.Timeout = restartTimeout
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(body)) {
		switch text := fmt.Sprint(body[key]); key {
		case "schedule":
			o.At, err = parseSchedule(text, "restart")
			if err != nil {
				errs = append(errs, err)
			}
		case "role":
			o.SkipPrimaries, o.SkipStandbys = text != "primary" && text != "master", text != "replica"
			if o.SkipPrimaries && o.SkipStandbys && text != "standby_leader" {
				errs = append(errs,
					badRequestf("PostgreSQL role should be either primary, standby_leader, or replica"))
			}
		case "postgres_version":
			o.OlderThan, err = pgformat.ParseVersion(text)
			if err != nil {
				errs = append(errs, badRequestf("%w", err))
			}
		case "timeout":
			o.Timeout, err = time.ParseDuration(strings.TrimSuffix(text, "s") + "s")
			if err != nil || o.Timeout <= 0 {
				errs = append(errs, badRequestf("Timeout should be a positive number of seconds"))
			}
		case "restart_pending": // Patroni ignores the value.
			o.OnlyPending = true
		case "force":
			o.Force = text == "true"
		default:
			errs = append(errs, badRequestf("Unknown filter for the scheduled restart: %s", key))
		}
	}
	return o, errlist.Join(errs...)
}

// reload answers POST /reload, which makes this node reload its configuration file. As in Patroni, the response does
// not wait for the reload.
func (s *Server) reload(ctx context.Context, r request) (answer, error) {
	if err := decodeBody(r.body, &struct{}{}); err != nil {
		return answer{}, err
	}
	return answer{http.StatusAccepted, "reload scheduled"}, s.newRunner(r, false).BeginReload(ctx, rpc.Nearest)
}

// reinitialize answers POST /reinitialize, which starts to replace this standby's data directory with a new clone.
// Patroni's clients follow the progress at /patroni.
func (s *Server) reinitialize(ctx context.Context, r request) (answer, error) {
	bodyErr := decodeBody(r.body, &struct { // Patroni's keys are accepted, and have no effect.
		Force      bool `json:"force"`
		FromLeader bool `json:"from_leader"`
		Documented bool `json:"from-leader"`
	}{})
	st, g, err := s.localGroup(ctx)
	switch {
	case err != nil:
	case !g.HasHolder():
		err = statusErrorf(http.StatusServiceUnavailable, "Cluster has no leader, can not reinitialize")
	case g.Lease.Holder == st.Node:
		err = statusErrorf(http.StatusServiceUnavailable, "I am the leader, can not reinitialize")
	}
	if err := errlist.Join(bodyErr, err); err != nil {
		return answer{}, err
	}
	plan, err := s.newRunner(r, false).PlanReinit(ctx, st.State, st.State.Nodes[st.Node], agent.ReinitRequest{})
	if err == nil {
		err = plan.Run(ctx)
	}
	return answer{http.StatusOK, "reinitialize started"}, err
}
