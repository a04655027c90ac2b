package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/leader/restartguard"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/rpc"
)

// RestartOptions selects the servers to restart, and describes their restart.
type RestartOptions struct {
	Groups        []fsm.GroupID
	Node          fsm.NodeID // If not empty, only this member of Groups restarts.
	SkipPrimaries bool
	SkipStandbys  bool
	OnlyPending   bool             // OnlyPending selects only servers with a parameter change that needs a restart.
	OnlyAdopted   bool             // OnlyAdopted selects only servers that Matriarch did not start.
	OlderThan     pgformat.Version // OlderThan, if not zero, selects only servers that run an older PostgreSQL version.

	At time.Time // If not zero, the restart is scheduled. Only a primary's restart can be scheduled.
	// Force terminates blocking transactions. It also restarts a server even if another server has failed to start, and
	// overrides the rules of package restartguard.
	Force   bool
	Timeout time.Duration // for each server, without the progress of a checkpoint or of WAL replay
	// WaitMoves is how long each primary's restart waits for the running Citus shard moves, in addition to Timeout.
	WaitMoves time.Duration
	// NoWait makes Run return without waiting until the standby streams again. It is meant for the restart of a single
	// standby.
	NoWait bool

	// RequireUnpaused refuses the restart with ErrPaused if a group is under maintenance or has automatic failover off.
	RequireUnpaused bool
	// RequireUnscheduled refuses the restart with ErrAlreadyScheduled if a group has a scheduled restart.
	RequireUnscheduled bool
	// RequireHealthy refuses the restart if PostgreSQL does not answer, or if a group has no primary or has a running
	// operation. Without the option, an operator can restart a standby in order to repair such a group.
	RequireHealthy bool

	OnStep    func(fsm.Step)                   // called for each completed phase of a primary's restart
	OnPrimary func(fsm.GroupID, fsm.Operation) // called when a primary's restart has ended or is scheduled
	OnStandby func(StandbyRestart)
}

// StandbyRestart is the result of a rolling restart for one standby.
type StandbyRestart struct {
	Node     fsm.Node
	Duration time.Duration // zero if HeldBack is set
	// HeldBack is set if the primary has lowered limits such as max_connections and the standby has not replayed that
	// change. It gives the reason. The standby keeps its higher limits meanwhile.
	HeldBack string
}

// ErrStandbyScheduled is returned for a scheduled restart that includes a standby. Only the restart of a primary can be
// scheduled.
var ErrStandbyScheduled = message.Errorf("a restart can be scheduled only for the primary:" +
	"\nHINT: restart a standby without a schedule")

// ErrAlreadyScheduled is returned if RestartOptions.RequireUnscheduled is set and a group already has a scheduled
// restart.
var ErrAlreadyScheduled = errors.New("another restart is already scheduled")

// RestartPlan is a rolling restart of PostgreSQL servers that has been validated but has not begun.
type RestartPlan struct {
	// Servers lists the servers in the order of the restart: standbys first, and then primaries. If a primary lowers
	// limits such as max_connections, its standbys come last. A standby's limits must be at least as high as the limits
	// with which the primary wrote the WAL.
	Servers []fsm.Node

	r            *Runner
	o            RestartOptions
	state        *fsm.State
	lateStandbys []fsm.Node // the standbys that restart after their primary
}

// PlanRestart selects and orders the servers for a rolling restart. It refuses a restart that would stop halfway, or
// after which a server would not start. The plan has no servers if no server matches the options.
func (r *Runner) PlanRestart(ctx context.Context, s *fsm.State, o RestartOptions) (*RestartPlan, error) {
	if err := checkWaitMoves(o.WaitMoves); err != nil {
		return nil, err
	}
	p := &RestartPlan{r: r, o: o, state: s}
	var members, primaries []fsm.Node
	for _, id := range o.Groups {
		switch g := s.Groups[id]; {
		case o.RequireUnpaused && g.IsPaused():
			return nil, ErrPaused
		case o.RequireUnscheduled && g.Scheduled != nil && g.Scheduled.Kind == fsm.Restart:
			return nil, ErrAlreadyScheduled
		case o.RequireHealthy && (!g.IsOpen() || g.Op != nil):
			return nil, Refusef("there is no primary, or a switchover, failover or restart is in progress")
		}
		members = append(members, s.Members(id)...)
	}
	members = r.refreshReports(ctx, members)
	for _, n := range members {
		isPrimary := p.isPrimary(n)
		lowersLimits := o.Node == "" && !o.SkipPrimaries && slices.ContainsFunc(members, func(m fsm.Node) bool {
			return m.Group == n.Group && p.isPrimary(m) && m.Report.LowersLimits
		})
		switch version := pgformat.Version(n.Report.PGVersion); {
		case o.Node != "" && n.ID != o.Node:
		case n.Postgres == "" && o.RequireHealthy:
			return nil, Refusef("node %s or its PostgreSQL is not responding", n.Name)
		case n.Postgres == "":
		case o.OnlyPending && !n.Report.PendingRestart && !lowersLimits:
		case o.OnlyAdopted && !n.Report.Conditions.Has(fsm.WeakFence):
		case o.OlderThan != 0 && (version == 0 || version >= o.OlderThan):
		case isPrimary && o.SkipPrimaries, !isPrimary && o.SkipStandbys:
		case isPrimary:
			primaries = append(primaries, n)
		case !o.At.IsZero():
			return nil, ErrStandbyScheduled
		case lowersLimits:
			p.lateStandbys = append(p.lateStandbys, n)
			if p.mustRestartTwice(n, members) {
				p.Servers = append(p.Servers, n)
			}
		default:
			p.Servers = append(p.Servers, n)
		}
	}
	if len(p.Servers)+len(primaries) == 0 {
		return p, nil
	}
	p.Servers = slices.Concat(p.Servers, primaries, p.lateStandbys)
	var objections []error
	for _, n := range p.Servers {
		objections = append(objections, p.checkRestart(ctx, n, members))
	}
	if err := errlist.Join(objections...); err != nil {
		return nil, err
	}
	return p, nil
}

// mustRestartTwice reports whether the standby n must also restart before its primary, although that primary lowers
// limits and therefore restarts before its standbys. All standbys must do so if another limit is raised. Otherwise one
// standby must first start with the other new values.
func (p *RestartPlan) mustRestartTwice(n fsm.Node, members []fsm.Node) bool {
	primary := members[slices.IndexFunc(members, func(m fsm.Node) bool { return m.Group == n.Group && p.isPrimary(m) })]
	if primary.Report.RaisesLimits {
		return n.Report.PendingRestart
	}
	return n.Report.IsFollowing() &&
		!slices.ContainsFunc(p.Servers, func(m fsm.Node) bool { return m.Group == n.Group }) &&
		len(restartguard.FindUntried(primary.Report, []fsm.Report{n.Report})) > 0
}

// checkRestart returns an error if the restart of n would be refused or unsafe. The argument members lists the nodes of
// all selected groups.
func (p *RestartPlan) checkRestart(ctx context.Context, n fsm.Node, members []fsm.Node) error {
	if p.o.RequireHealthy {
		if self := p.r.fetchSelf(ctx, n); self == nil || !self.Postgres.Reachable {
			return Refusef("node %s or its PostgreSQL is not responding", n.Name)
		}
	}
	group := slices.DeleteFunc(slices.Clone(members), func(m fsm.Node) bool { return m.Group != n.Group })
	blockers := restartguard.CheckBlockers(p.state, n.ID, p.r.recheckDataDir(ctx, n))
	if err := errlist.Join(blockers, p.checkGroupOf(n, group)); err != nil {
		return err
	}
	// The Raft leader restarts a primary, but a standby's agent must answer this client.
	if !p.isPrimary(n) {
		if _, err := p.r.FetchStatus(ctx, n); err != nil {
			return message.Errorf("nothing was restarted, because node %s did not report its state (%w);"+
				"\nHINT: if the node is down, start it, or name only the other servers with --node", n.Name, err)
		}
		if p.o.Force {
			return nil
		}
		return p.r.checkNotLastStandby(ctx, p.state, n)
	}
	// The state machine's refusal would otherwise come after the confirmation, or after other restarts.
	put := p.planPrimaryRestart(n).OperationPut
	put.Operation.OverridesFailoverOff = true // The receiving node sets this.
	return WithRefusals(AsError(p.state.Simulate(p.r.Now(), put)), p.state, put)
}

// recheckDataDir returns the conditions of n with a current result of the check of its data directory, because the
// result in a report is as old as the last audit. It returns the reported conditions if the node does not answer.
func (r *Runner) recheckDataDir(ctx context.Context, n fsm.Node) fsm.Conditions {
	ctx, cancel := context.WithTimeout(ctx, dataDirCheckTimeout)
	defer cancel()
	if found, err := admin.CheckDataDir.Send(ctx, r.Client, n, rpc.None{}); err == nil {
		return n.Report.Conditions.WithDataDirCheck(found)
	}
	return n.Report.Conditions
}

// dataDirCheckTimeout keeps a hung disk from blocking the checks of a restart.
const dataDirCheckTimeout = 2 * time.Second

func (p *RestartPlan) isPrimary(n fsm.Node) bool { return p.state.Groups[n.Group].Lease.Holder == n.ID }

// checkGroupOf returns an error if the state of n's group, or of one of its members, forbids a restart of n. The
// argument members lists all nodes of that group, including n.
func (p *RestartPlan) checkGroupOf(n fsm.Node, members []fsm.Node) error {
	g := p.state.Groups[n.Group]
	switch {
	case g.Maintenance != nil && p.o.At.IsZero():
		return message.Errorf("%s is in maintenance mode:"+
			"\nDETAIL: nothing was restarted;"+
			"\nHINT: restart PostgreSQL manually, or first run 'matriarch maintenance end%s'",
			p.state.Label(g.ID), p.state.Label(g.ID).Flag())
	case !p.isPrimary(n) && p.o.Node == "" && !g.IsOpen():
		return message.Errorf("%s has no primary for restarted standbys to follow:"+
			"\nDETAIL: nothing was restarted;"+
			"\nHINT: see 'matriarch explain%s', or name a standby with --node",
			p.state.Label(g.ID), p.state.Label(g.ID).Flag())
	case p.o.Force:
		return nil
	case !p.isPrimary(n):
		if err := restartguard.CheckStandby(p.state, g.ID); err != nil {
			return err
		}
	}
	hasStreamingStandby := slices.ContainsFunc(members, func(m fsm.Node) bool {
		return m.ID != n.ID && m.Report.State == fsm.StateStreaming
	})
	for _, m := range members {
		switch c := m.Report.Conditions; {
		// The primary may fail to start for the same reason as this standby.
		case p.isPrimary(n) && m.ID != n.ID && c.Has(fsm.StartFails) && !hasStreamingStandby:
			return message.Errorf("no standby is streaming from the primary %s, and PostgreSQL on %s does not start "+
				"(%s):"+
				"\nDETAIL: nothing was restarted;"+
				"\nHINT: correct the cause first, or use --force", n.Name, m.Name, describeStartFailure(m.Report))
		case p.o.Node == "" && c.Has(fsm.SettingsReverted):
			return message.Errorf("%s: %s; nothing was restarted;\nHINT: use --force to restart anyway", m.Name,
				c.Find(fsm.SettingsReverted).String())
		}
	}
	return nil
}

func describeStartFailure(r fsm.Report) string {
	return cmp.Or(view.DescribeFailure(r), "see the node's log for the cause")
}

// ServerNames returns the names of the servers in the order of the restart.
func (p *RestartPlan) ServerNames() (names []string) {
	for _, n := range p.Servers {
		names = append(names, n.Name)
	}
	return names
}

// Run restarts one server after the other, and stops at the first error. Each standby streams again before the next
// server stops.
func (p *RestartPlan) Run(ctx context.Context) (err error) {
	for i, n := range p.Servers {
		switch {
		case p.isPrimary(n):
			err = p.restartPrimary(ctx, n)
		case p.o.NoWait:
			err = p.r.beginStandbyRestart(ctx, n, p.o.Force)
		case i >= len(p.Servers)-len(p.lateStandbys):
			err = p.restartWithLowerLimits(ctx, n)
		default:
			err = p.restartStandby(ctx, n)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *RestartPlan) planPrimaryRestart(n fsm.Node) *OperationPlan {
	op := p.r.planOperation(p.state.Groups[n.Group], fsm.Restart, p.o.Timeout+p.o.WaitMoves)
	op.Operation.ShardMoveWait = p.o.WaitMoves
	op.Operation.Force = p.o.Force
	op.Operation.Due = p.o.At
	op.OnStep = p.o.OnStep
	return op
}

func (p *RestartPlan) restartPrimary(ctx context.Context, n fsm.Node) error {
	res, err := p.planPrimaryRestart(n).Run(ctx)
	if err != nil {
		return err
	}
	if p.o.OnPrimary != nil {
		p.o.OnPrimary(n.Group, res.Operation)
	}
	switch {
	case !p.o.At.IsZero():
		return nil
	case res.PrimaryAfter != SamePrimary:
		return errors.New("another node became primary during the restart")
	}
	st, err := p.r.FetchStatus(ctx, n)
	if err != nil || st.Self == nil {
		return err
	}
	return checkParametersApplied(n, st.Self)
}

// checkParametersApplied returns an error if a restarted server could not start with its new parameters, and runs with
// the previous parameters instead.
func checkParametersApplied(n fsm.Node, self *view.Self) error {
	if c := self.Report.Conditions; c.Has(fsm.SettingsReverted) {
		return fmt.Errorf("%s is running again, but %s", n.Name, c.Find(fsm.SettingsReverted).String())
	}
	return nil
}

// restartWithLowerLimits restarts a standby to lower a parameter such as max_connections, which PostgreSQL requires to
// be at least as high as on the primary. The primary has already restarted with the lower value. The function first
// waits until the standby has replayed the WAL record of that change, because the standby would otherwise start with
// the old value again.
func (p *RestartPlan) restartWithLowerLimits(ctx context.Context, n fsm.Node) error {
	st, err := ReadCluster(ctx, p.r)
	if err != nil {
		return err
	}
	if _, isDown := st.Silence(n.ID); isDown {
		return message.Errorf("cannot restart %s, because the node is down:"+
			"\nHINT: start it, then run 'matriarch restart --all --pending'", n.Name)
	}
	restart, _ := st.State.Groups[n.Group].LastGrant()
	var heldBack string
	err = p.r.awaitNode(ctx, n, p.o.Timeout, func(self *view.Self) (bool, error) {
		switch r := self.Report; {
		case r.Replay >= restart.Fork:
			return r.IsFollowing(), nil
		case self.Postgres.Replay.Paused:
			heldBack = "its replay is paused"
		case r.Delay != "":
			heldBack = "it replays " + r.Delay + " late"
		case r.State == fsm.StateArchiveRecovery:
			heldBack = "it gets WAL from the archive only"
		}
		return heldBack != "", nil
	})
	if err != nil {
		return message.Errorf("standby %s has not caught up with the restarted primary:"+
			"\nHINT: see 'matriarch explain %[1]s', then run 'matriarch restart --all --pending'", n.Name)
	}
	if heldBack == "" || n.Report.PendingRestart || !p.o.OnlyPending {
		err = p.restartStandby(ctx, n)
	}
	if heldBack != "" && err == nil && p.o.OnStandby != nil {
		p.o.OnStandby(StandbyRestart{Node: n, HeldBack: heldBack})
	}
	return err
}

func (p *RestartPlan) restartStandby(ctx context.Context, n fsm.Node) error {
	res, err := p.r.restartStandby(ctx, n, p.o.Force, p.o.Timeout)
	switch {
	case err != nil && len(p.Servers) > 1:
		err = fmt.Errorf("%w; the servers after it were not restarted (order: %s)",
			err, strings.Join(p.ServerNames(), ", "))
	case err == nil && p.o.OnStandby != nil:
		p.o.OnStandby(res)
	}
	return err
}

// beginStandbyRestart asks a standby's agent to restart PostgreSQL. It does not wait for the restart.
func (r *Runner) beginStandbyRestart(ctx context.Context, n fsm.Node, force bool) error {
	_, err := admin.RestartStandby.Send(ctx, r.Client, n, admin.RestartRequest{Force: force})
	return err
}

// prepareStandbyShutdown lets a standby write its dirty pages while it still streams and serves reads. A failure does
// not matter, because the shutdown writes the rest, and the restart may be meant to repair the standby.
func (r *Runner) prepareStandbyShutdown(ctx context.Context, n fsm.Node, timeout time.Duration) {
	server := r.watchServer()
	_ = server.await(ctx, min(timeout, standbyCheckpointStallLimit), func(ctx context.Context) error {
		waitCtx, endWait := context.WithCancel(ctx)
		go func() {
			defer endWait()
			_, _ = admin.Checkpoint.Send(ctx, r.Client, n, rpc.None{})
		}()
		return poll.Every(waitCtx, poll.Interval, func() { server.refresh(waitCtx, n) })
	})
}

const standbyCheckpointStallLimit = 10 * time.Second

// restartStandby asks a standby's agent to restart PostgreSQL, and waits until the standby streams again.
func (r *Runner) restartStandby(
	ctx context.Context, n fsm.Node, force bool, timeout time.Duration,
) (StandbyRestart, error) {
	began := time.Now()
	before, err := r.FetchStatus(ctx, n)
	if err == nil {
		r.prepareStandbyShutdown(ctx, n, timeout)
		err = r.beginStandbyRestart(ctx, n, force)
	}
	if err != nil {
		return StandbyRestart{}, err
	}
	state := "the node is unreachable"
	err = r.awaitNode(ctx, n, timeout, func(self *view.Self) (bool, error) {
		switch {
		case before.Self != nil && self.Postmaster == before.Self.Postmaster:
			state = "PostgreSQL has not stopped"
		case self.Report.Conditions.Has(fsm.StartFails):
			return false, message.Errorf("PostgreSQL on %s no longer starts: %s;"+
				"\nHINT: correct the cause, and if you edit the configuration file, run 'systemctl reload "+
				"matriarch' there", n.Name, describeStartFailure(self.Report))
		case self.Report.IsFollowing():
			return true, checkParametersApplied(n, self)
		default:
			state = "the standby is not streaming yet: " + self.Reason
		}
		return false, nil
	})
	return StandbyRestart{Node: n, Duration: time.Since(began)},
		OrUnfinished(err, "stopped waiting for the restart of %s: %s:\nHINT: see 'matriarch explain %[1]s'",
			n.Name, state)
}
