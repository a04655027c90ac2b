package api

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

	"github.com/google/uuid"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
	"matriarch/rpc"
)

const (
	submitTimeout = 20 * time.Second
	handOverLimit = 20 * time.Second // Patroni's clients wait little longer for an answer
	unloggedLimit = time.Second      // A failover must not wait long for the names of unlogged tables.
	restartLimit  = 5 * time.Minute  // as Patroni's primary_start_timeout
)

// mine is the asked node with its group, which is Patroni's whole cluster.
func (s *Server) mine(ctx context.Context) (view.Status, fsm.Node, fsm.Group, error) {
	st := s.cfg.Source.Status(ctx)
	n, ok := st.Me()
	if !ok {
		return st, n, fsm.Group{}, fmt.Errorf("%s has no copy of the cluster's state yet: ask another node", st.Name)
	}
	if n.Arbiter() {
		return st, n, fsm.Group{}, fmt.Errorf("%s is an arbiter and belongs to no group: ask another node", st.Name)
	}
	return st, n, st.State.Groups[n.Group], nil
}

// change is the body of POST /switchover and /failover.
type change struct {
	Leader      string `json:"leader"`
	Candidate   string `json:"candidate"`
	Member      string `json:"member"` // what older clients call the candidate
	ScheduledAt string `json:"scheduled_at"`
	Force       bool   `json:"force"` // not Patroni's: transactions in the way are ended
}

// handOver gives the group another primary.
func (s *Server) handOver(ctx context.Context, kind fsm.OperationKind, r request) (answer, error) {
	var c change
	if err := r.needed(&c); err != nil {
		return answer{}, err
	}
	c.Candidate = cmp.Or(c.Candidate, c.Member)
	st, _, g, err := s.mine(ctx)
	if err != nil {
		return answer{}, err
	}
	to, known := st.State.NodeByName(c.Candidate)
	for _, p := range []struct {
		wrong bool
		code  int
		text  string
	}{
		{kind == fsm.Failover && c.Candidate == "", http.StatusBadRequest, "Failover could be performed only to a specific candidate"},
		{kind == fsm.Switchover && c.Leader == "", http.StatusBadRequest, "Switchover could be performed only from a specific leader"},
		{kind == fsm.Failover && c.ScheduledAt != "", http.StatusBadRequest, "Failover can't be scheduled"},
		{unattended(g) && c.ScheduledAt != "", http.StatusBadRequest, "Can't schedule switchover in the paused state"},
		{c.Leader == c.Candidate, http.StatusBadRequest, "Switchover target and source are the same"},
		{c.Leader != "" && c.Leader != st.State.Name(g.Lease.Holder), http.StatusPreconditionFailed, "leader name does not match"},
		{c.Candidate != "" && (!known || to.Group != g.ID), http.StatusPreconditionFailed, "candidate does not exists"},
	} {
		if p.wrong {
			return answer{}, refuse(p.code, "%s", p.text)
		}
	}
	if c.Leader != "" { // a failover from a primary that is named is a switchover
		kind = fsm.Switchover
	}
	// The asked node may be the primary that is about to stop, or one that hangs and must not delay its failover.
	warning := make(chan string, 1)
	go func() { warning <- s.unloggedWarningLine(ctx) }()
	op := operation(kind, r.by)
	op.To, op.Force = to.ID, c.Force
	if op.Due, err = due(c.ScheduledAt, string(kind), op.At); err != nil {
		return answer{}, err
	}
	if _, err := s.submit(ctx, fsm.OperationPut{Group: g.ID, Operation: op}, http.StatusPreconditionFailed); err != nil {
		return answer{}, err
	}
	if !op.Due.IsZero() {
		return answer{http.StatusAccepted, "Switchover scheduled" + <-warning}, nil
	}
	title := strings.ToUpper(string(kind[:1])) + string(kind[1:])
	now, why, ok := s.follow(ctx, g, op.ID, handOverLimit)
	primary := st.State.Name(now.Lease.Holder)
	switch {
	case !ok:
		return answer{}, fmt.Errorf("%s status unknown after %d seconds; operation may still be in progress", title, int(handOverLimit.Seconds()))
	case now.Lease.Holder == "" || now.Lease.Holder == g.Lease.Holder:
		return answer{}, fmt.Errorf("%s failed: %s", title, cmp.Or(why, "no other node became primary"))
	case c.Candidate != "" && primary != c.Candidate:
		text := fmt.Sprintf("%sed over to %q instead of %q", strings.TrimSuffix(title, "over"), primary, c.Candidate)
		return answer{http.StatusOK, text + <-warning}, nil
	}
	text := fmt.Sprintf("Successfully %sed over to %q", strings.TrimSuffix(string(kind), "over"), primary)
	return answer{http.StatusOK, text + <-warning}, nil
}

// unloggedWarningLine returns a further line for the answer to a change of primary, which names the unlogged tables of
// the asked node's group. It returns "" if there are none.
func (s *Server) unloggedWarningLine(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, unloggedLimit)
	defer cancel()
	tables, err := admin.UnloggedTables.Send(ctx, s.cfg.Source, rpc.Nearest, rpc.None{})
	if err != nil {
		return "\nWarning: A change of primary empties unlogged tables. They could not be listed."
	}
	if len(tables) == 0 {
		return ""
	}
	return "\nWarning: A change of primary empties these unlogged tables: " + admin.JoinUnloggedTables(tables) + "."
}

func operation(kind fsm.OperationKind, by string) fsm.Operation {
	return fsm.Operation{ID: uuid.NewString(), Kind: kind, By: by, At: time.Now().UTC().Truncate(time.Millisecond)}
}

// follow returns the group when an operation on it is over, and if it was given up why. ok is false when that takes too long: it goes on.
func (s *Server) follow(ctx context.Context, before fsm.Group, op string, limit time.Duration) (now fsm.Group, why string, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := admin.Poll(ctx, admin.Often, func() (bool, error) {
		now = s.cfg.Source.Status(ctx).State.Groups[before.ID]
		return over(before, now, op), nil
	})
	if last := now.LastOp; last != nil && last.ID == op && !last.Succeeded() {
		why = view.EndingText(last.Ending)
	}
	return now, why, err == nil
}

// over reports whether an operation has ended. A failover that succeeds leaves no more than the next epoch.
func over(before, now fsm.Group, op string) bool {
	switch {
	case now.Op != nil && now.Op.ID == op:
		return false
	case before.Epoch.Less(now.Epoch):
		return now.Opened()
	}
	return now.LastOp != nil && now.LastOp.ID == op
}

// due reads when something is to be done; empty: now.
func due(text, what string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	for _, clock := range []string{"15:04:05", "15:04"} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", ""} {
			at, err := time.Parse("2006-01-02 "+clock+zone, strings.Replace(text, "T", " ", 1))
			switch {
			case err != nil:
			case zone == "":
				return at, refuse(http.StatusBadRequest, "Timezone information is mandatory for the scheduled %s", what)
			case at.Before(now):
				return at, refuse(http.StatusUnprocessableEntity, "Cannot schedule %s in the past", what)
			default:
				return at.UTC(), nil
			}
		}
	}
	return time.Time{}, refuse(http.StatusUnprocessableEntity, "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601")
}

// unplan drops what is planned for the group, if it is of that kind.
func (s *Server) unplan(kind fsm.OperationKind, done, none string) func(context.Context, request) (answer, error) {
	return func(ctx context.Context, r request) (answer, error) {
		_, _, g, err := s.mine(ctx)
		if err == nil && (g.Planned == nil || g.Planned.Kind != kind) {
			err = refuse(http.StatusNotFound, "%s", none)
		}
		if err == nil {
			_, err = s.submit(ctx, fsm.OperationDrop{Group: g.ID, ID: g.Planned.ID, Reason: "asked for by " + r.by, Cancel: true}, http.StatusConflict)
		}
		return answer{http.StatusOK, done}, err
	}
}

// restart restarts the asked node's PostgreSQL, if the conditions hold at this moment.
func (s *Server) restart(ctx context.Context, r request) (answer, error) {
	st, n, g, err := s.mine(ctx)
	if err != nil {
		return answer{}, err
	}
	primary := g.Lease.Holder == n.ID
	q, err := restartOf(r, g, primary, st.Self)
	if err != nil {
		return answer{}, err
	}
	if !primary {
		return s.restartStandby(ctx, st.Self, q.limit)
	}
	op := operation(fsm.Restart, r.by)
	op.Due, op.Force = q.due, q.force
	code := http.StatusServiceUnavailable
	if !op.Due.IsZero() {
		code = http.StatusConflict
	}
	if _, err := s.submit(ctx, fsm.OperationPut{Group: g.ID, Operation: op}, code); err != nil {
		return answer{}, err
	}
	if !op.Due.IsZero() {
		return answer{http.StatusAccepted, "Restart scheduled"}, nil
	}
	switch now, why, ok := s.follow(ctx, g, op.ID, q.limit); {
	case !ok:
		return answer{}, errors.New("postgres is still starting")
	case why != "" || now.Lease.Holder != n.ID:
		return answer{}, fmt.Errorf("restart failed: %s", cmp.Or(why, "another node became primary"))
	}
	return restarted, nil
}

var restarted = answer{http.StatusOK, "restarted successfully"}

// restartStandby returns when it streams again, so that whoever restarts one after the other loses one standby at a time.
func (s *Server) restartStandby(ctx context.Context, before *view.Self, limit time.Duration) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if _, err := admin.RestartStandby.Send(ctx, s.cfg.Source, rpc.Nearest, rpc.None{}); err != nil {
		return answer{}, fmt.Errorf("restart failed: %w", err)
	}
	var why string
	err := admin.Poll(ctx, admin.Often, func() (ok bool, err error) {
		ok, why, err = admin.Restarted(before, s.cfg.Source.Status(ctx).Self)
		return ok, err
	})
	switch {
	case ctx.Err() != nil:
		return answer{}, fmt.Errorf("postgres is still starting: %s", why)
	case err != nil:
		return answer{}, fmt.Errorf("restart failed: %w", err)
	}
	return restarted, nil
}

// restarting is what POST /restart asks for.
type restarting struct {
	due   time.Time
	limit time.Duration
	force bool
}

func restartOf(r request, g fsm.Group, primary bool, self *view.Self) (q restarting, err error) {
	var keys map[string]any
	if err := r.decode(&keys); err != nil {
		return q, err
	}
	q.limit = restartLimit
	var report fsm.Report
	if self != nil {
		report = self.Report
	}
	meant := true
	for _, k := range slices.Sorted(maps.Keys(keys)) {
		text := fmt.Sprint(keys[k])
		switch k {
		case "schedule":
			if q.due, err = due(text, "restart", time.Now()); err != nil {
				return q, err
			}
		case "role":
			if !slices.Contains([]string{"primary", "master", "replica", "standby_leader"}, text) {
				return q, bad("PostgreSQL role should be either primary, standby_leader, or replica")
			}
			meant = meant && text != "standby_leader" && primary == (text != "replica")
		case "postgres_version":
			v, err := pgconf.ParseVersion(text)
			if err != nil {
				return q, bad("%w", err)
			}
			meant = meant && report.PGVersion < int(v)
		case "timeout":
			if q.limit, err = time.ParseDuration(strings.TrimSuffix(text, "s") + "s"); err != nil || q.limit <= 0 {
				return q, bad("Timeout should be a positive number of seconds")
			}
		case "restart_pending": // that it is there says it
			meant = meant && report.Pending
		case "force":
			q.force = text == "true"
		default:
			return q, bad("Unknown filter for the scheduled restart: %s", k)
		}
	}
	switch {
	case !q.due.IsZero() && unattended(g):
		return q, refuse(http.StatusInternalServerError, "Can't schedule restart in the paused state")
	case !q.due.IsZero() && g.Planned != nil && g.Planned.Kind == fsm.Restart:
		return q, refuse(http.StatusConflict, "Another restart is already scheduled")
	case !meant:
		return q, refuse(http.StatusServiceUnavailable, "restart conditions are not satisfied")
	case !q.due.IsZero() && !primary:
		return q, bad("a restart can be scheduled for the primary only, whose clients wait: restart a standby now")
	case report.Conditions.Has(fsm.StartBlockers...):
		return q, fmt.Errorf("restart failed: nothing was stopped: %s", view.Describe(report.Conditions.Find(fsm.StartBlockers...)))
	}
	return q, nil
}

// reload has the node read its configuration file again.
func (s *Server) reload(ctx context.Context, r request) (answer, error) {
	if err := r.decode(&struct{}{}); err != nil {
		return answer{}, err
	}
	_, err := admin.Reload.Send(ctx, s.cfg.Source, rpc.Nearest, rpc.None{})
	return answer{http.StatusAccepted, "reload scheduled"}, err
}

// reinitialize clones the asked node's PostgreSQL anew. It takes as long as the data is large, so that Patroni's clients ask /patroni how it goes.
func (s *Server) reinitialize(ctx context.Context, r request) (answer, error) {
	if err := r.decode(&struct { // none of them changes anything here: a clone comes from the primary, and no other work is given up for it
		Force      bool `json:"force"`
		FromLeader bool `json:"from_leader"`
		Documented bool `json:"from-leader"`
	}{}); err != nil {
		return answer{}, err
	}
	_, n, g, err := s.mine(ctx)
	switch {
	case err != nil:
	case !g.Held():
		err = refuse(http.StatusServiceUnavailable, "Cluster has no leader, can not reinitialize")
	case g.Lease.Holder == n.ID:
		err = refuse(http.StatusServiceUnavailable, "I am the leader, can not reinitialize")
	default:
		_, err = admin.Reinit.Send(ctx, s.cfg.Source, rpc.Nearest, admin.ReinitRequest{})
	}
	return answer{http.StatusOK, "reinitialize started"}, err
}
